//go:build go1.25

package idemstore_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/internal/testkit"
)

// The tests of this file run in simulated time: a sleep is a wait for a connection, or a handler's work.

const runTimeout = 10 * time.Second

// queuedRunner waits for a connection before each run.
type queuedRunner struct {
	wait      time.Duration
	limit     time.Duration // of its own, on the work; 0 is none
	repeats   bool          // it calls the work twice, as a Begin may
	duplicate bool
	err       error // joins the work's
}

func (r queuedRunner) Run(ctx context.Context, _ idemstore.Claim, _ time.Duration, work work) (*idemstore.Record, error) {
	time.Sleep(r.wait)
	if r.duplicate {
		return &idemstore.Record{}, nil
	}
	if r.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.limit)
		defer cancel()
	}
	_, err := work(ctx)
	if r.repeats {
		_, err = work(ctx)
	}
	return nil, errors.Join(err, r.err)
}

func (r queuedRunner) RunBatch(ctx context.Context, _ string, ids []idem.Identity, keep time.Duration, work func(context.Context, []bool) error) error {
	_, err := r.Run(ctx, idemstore.Claim{}, keep, func(ctx context.Context) ([]byte, error) {
		return nil, work(ctx, slices.Repeat([]bool{true}, len(ids)))
	})
	return err
}

// slowClaimFirst takes most of a run's time for its claim.
type slowClaimFirst struct{}

func (slowClaimFirst) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work work) (*idemstore.Record, error) {
	time.Sleep(9 * time.Second)
	return (&idemstore.ClaimFirst{Store: idemstore.NewMemory()}).Run(ctx, c, keep, work)
}

func hangs(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func failsAfter(d time.Duration) func(context.Context) error {
	return func(context.Context) error {
		time.Sleep(d)
		return errWork
	}
}

func eachKindOfInbox(runner idemstore.Runner, fn func(context.Context) error, log io.Writer) map[string]inboxtest.Handler {
	consumer := testkit.Name() // all calls of Do share their counts
	kinds := map[string]inboxtest.Handler{
		"Inbox": idemstore.Inbox(runner, consumer, func(ctx context.Context, _ *inboxtest.Delivery) error { return fn(ctx) }, inboxLogTo(log)),
		"Do": func(ctx context.Context, d *inboxtest.Delivery) error {
			_, err := idemstore.Do(ctx, runner, consumer, idem.ID(d.ID), fn, inboxLogTo(log))
			return err
		},
	}
	if _, ok := runner.(idemstore.BatchRunner); ok {
		handle := func(ctx context.Context, _ []*inboxtest.Delivery) error { return fn(ctx) }
		kinds["BatchInbox"] = idemstore.BatchInbox(runner, consumer, handle, idem.BatchOptions{Size: 1}, inboxLogTo(log))
	}
	return kinds
}

// attemptsOf runs a message n times, and returns an A for each run that uses an attempt, and a dot for the others.
func attemptsOf(handle inboxtest.Handler, id string, n int) (runs string) {
	for range n {
		ctx, cancel := context.WithTimeout(context.Background(), runTimeout)
		if idem.IsTransient(handle(ctx, &inboxtest.Delivery{ID: id})) {
			runs += "."
		} else {
			runs += "A"
		}
		cancel()
	}
	return runs
}

func TestLateRunsShareAnAttempt(t *testing.T) {
	const late = 9 * time.Second
	for name, c := range map[string]struct {
		runner  idemstore.Runner
		handler func(context.Context) error
		want    string
	}{
		"no time left":                 {queuedRunner{wait: runTimeout}, hangs, "A.........A."},
		"100 µs left":                  {queuedRunner{wait: runTimeout - 100*time.Microsecond}, hangs, "A.........A."},
		"a tenth left":                 {queuedRunner{wait: late}, hangs, "A.........A."},
		"a third tenth begun":          {queuedRunner{wait: 7900 * time.Millisecond}, hangs, "A..A..A...A"},
		"the handler's timer is ahead": {queuedRunner{wait: late}, failsAfter(time.Second), "A.........A."},
		"half left":                    {queuedRunner{wait: runTimeout / 2}, hangs, "AAA"},
		"fails before its deadline":    {queuedRunner{wait: late}, failsAfter(0), "AAA"},
		"ignores its deadline":         {queuedRunner{wait: late}, failsAfter(time.Minute), "AAA"},
		"only its repetition is late":  {queuedRunner{repeats: true}, hangs, "AAA"},
		"has committed by itself":      {queuedRunner{wait: late, err: idemstore.ErrKept}, hangs, "AAA"},
		"under ClaimFirst":             {slowClaimFirst{}, hangs, "AAA"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for kind, handle := range eachKindOfInbox(c.runner, c.handler, io.Discard) {
					assert.Equal(t, c.want, attemptsOf(handle, "m", len(c.want)), kind)
				}
			})
		})
	}
}

func TestEachLateDoWithoutAnIDUsesAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, "AAA", attemptsOf(eachKindOfInbox(queuedRunner{wait: 9 * time.Second}, hangs, io.Discard)["Do"], "", 3))
	})
}

func TestALateMessageReachesTheDeadLettersAlsoAfterARedrive(t *testing.T) {
	for maxAttempts, want := range map[int]int{1: 1, 3: 18, 10: 25} {
		synctest.Test(t, func(t *testing.T) {
			var runs int
			counted := func(ctx context.Context) error {
				runs++
				return hangs(ctx)
			}
			for kind, handle := range eachKindOfInbox(queuedRunner{wait: 9 * time.Second}, counted, io.Discard) {
				r := idem.Receiver[*inboxtest.Delivery]{Handle: handle, MaxAttempts: maxAttempts, Timeout: runTimeout, HoldTimeout: time.Hour, Logger: discard}
				for _, d := range []*inboxtest.Delivery{{ID: "m"}, {ID: "m"}} {
					runs = 0
					_ = r.Receive(t.Context(), d) // the delivery tells
					assert.Equal(t, idem.Reject, d.Settled(), kind)
					assert.Equal(t, want, runs, kind)
				}
			}
		})
	}
}

func TestAMessageThatHangsGetsNoFreeRuns(t *testing.T) {
	// Before the late runs that the test counts, m times out late (L) or with all of its time (T). Another
	// message succeeds (s), is a duplicate (d), or succeeds for another consumer (o).
	for before, want := range map[string]string{
		"LsT": "AAA", "TsT": "AAA", "LsLT": "AAA",
		"LT": "...", "sLT": "...", "LTs": "...", "LsL": "...", "LdT": "...", "LoT": "...", "sT": "A..",
	} {
		for _, kind := range []string{"Inbox", "Do", "BatchInbox"} {
			synctest.Test(t, func(t *testing.T) {
				late := queuedRunner{wait: 9 * time.Second}
				var runner queuedRunner
				var handler func(context.Context) error
				current := func(ctx context.Context) error { return handler(ctx) }
				handle, other := eachKindOfInbox(&runner, current, io.Discard)[kind], eachKindOfInbox(&runner, current, io.Discard)[kind]
				for _, step := range before {
					runner, handler = queuedRunner{wait: time.Second, duplicate: step == 'd'}, func(context.Context) error { return nil }
					switch step {
					case 'L':
						runner = late
						fallthrough
					case 'T':
						handler = hangs
						attemptsOf(handle, "m", 1)
					case 's', 'd':
						attemptsOf(handle, "another", 1)
					case 'o':
						attemptsOf(other, "another", 1)
					}
				}
				runner, handler = late, hangs
				assert.Equal(t, want, attemptsOf(handle, "m", 3), "%s, after %s", kind, before)
			})
		}
	}
}

func TestARedriveForgetsThatItsMessageHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runner, runs := queuedRunner{wait: time.Second}, 0
		inbox := idemstore.Inbox(&runner, "billing", func(ctx context.Context, d *inboxtest.Delivery) error {
			if d.ID != "m" {
				return nil
			}
			runs++
			return hangs(ctx)
		}, inboxLogTo(io.Discard))
		r := idem.Receiver[*inboxtest.Delivery]{Handle: inbox, MaxAttempts: 3, Timeout: runTimeout, HoldTimeout: time.Hour, Logger: discard}
		time.AfterFunc(runTimeout, func() { attemptsOf(inbox, "another", 1) }) // so m counts as one that hangs
		_ = r.Receive(t.Context(), &inboxtest.Delivery{ID: "m"})
		assert.Equal(t, 3, runs)

		runner.wait, runs = 9*time.Second, 0
		_ = r.Receive(t.Context(), &inboxtest.Delivery{ID: "m"})
		assert.Equal(t, 3+15, runs, "the redriven message has its free runs")
	})
}

func TestAWaitMovesNoDeadline(t *testing.T) {
	for name, c := range map[string]struct{ runnersLimit, cancelAfter, want time.Duration }{
		"a middleware's deadline": {0, time.Hour, runTimeout},
		"a middleware's cancel":   {0, 9 * time.Second, 9 * time.Second},
		"a Runner's deadline":     {time.Second, time.Hour, 9 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			for kind, handle := range eachKindOfInbox(queuedRunner{wait: 8 * time.Second, limit: c.runnersLimit}, hangs, io.Discard) {
				ctx, cancel := context.WithTimeout(t.Context(), runTimeout)
				time.AfterFunc(c.cancelAfter, cancel)
				began := time.Now()
				assert.Error(t, handle(ctx, &inboxtest.Delivery{ID: "m"}))
				assert.Equal(t, c.want, time.Since(began), "%s, %s", name, kind)
			}
		})
	}
}

func TestLateTimeoutsGetOneWarning(t *testing.T) {
	for wait, warnings := range map[time.Duration]int{time.Second: 0, 9 * time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			var log testkit.Log
			attemptsOf(eachKindOfInbox(queuedRunner{wait: wait}, hangs, &log)["Inbox"], "m", 3)
			assert.Len(t, log.Lines("WARN", "waited="+wait.String(), "timeout=10s", "WithMaxTransactions"), warnings)
		})
	}
}
