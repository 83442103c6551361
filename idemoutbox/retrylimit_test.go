//go:build go1.25

package idemoutbox_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// batchSize is a tenth of the default, which makes the tests ten times as quick.
const batchSize = 100

// rarePolls is a PollInterval for long simulations, which would spend most of their time on idle polls.
const rarePolls = time.Second

var errRefused = errors.New("connection refused")

// backlog is an outbox with its relays, in simulated time.
type backlog struct {
	*idemtest.Outbox
	t   *testing.T
	db  *idemtest.DB
	log testkit.Log

	mu   sync.Mutex
	sent map[string][]time.Time // by id
}

func simulateBacklog(t *testing.T, name string, test func(t *testing.T, b *backlog)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			db := idemtest.NewDB()
			t.Cleanup(func() { time.Sleep(time.Hour) }) // abandoned calls of Publish end
			test(t, &backlog{Outbox: db.Outbox("billing"), t: t, db: db, sent: map[string][]time.Time{}})
		})
	})
}

// enqueue commits a message for each of n keys. Its id is the topic and the key, as in "paid 7".
func (b *backlog) enqueue(topic string, n, bodySize int) {
	msgs := make([]idemoutbox.Message, n)
	for i := range msgs {
		msgs[i] = idemoutbox.Message{ID: fmt.Sprint(topic, " ", i), Topic: topic, Key: fmt.Sprint(i), Body: make([]byte, bodySize)}
	}
	b.commit(msgs...)
}

func (b *backlog) commit(msgs ...idemoutbox.Message) {
	_, err := b.db.Run(b.t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
		return nil, b.Enqueuer().Enqueue(ctx, msgs...)
	})
	require.NoError(b.t, err)
}

func (b *backlog) start(r idemoutbox.Relay) {
	r.Store, r.BatchSize, r.Logger = cmp.Or(r.Store, b.Store), cmp.Or(r.BatchSize, batchSize), b.log.Logger()
	stop := testkit.Start(b.t, r.Run)
	b.t.Cleanup(func() { assert.NoError(b.t, stop()) })
}

// send records an attempt, and returns its number.
func (b *backlog) send(m idemoutbox.Message) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sent[m.ID] = append(b.sent[m.ID], time.Now())
	return len(b.sent[m.ID])
}

func (b *backlog) attempts(id string) []time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.sent[id])
}

// longestWait returns the longest time for which a message wasn't sent again, up to now.
func (b *backlog) longestWait(id string) (longest time.Duration) {
	times := append(b.attempts(id), time.Now())
	require.Greater(b.t, len(times), 1, "%s was never sent", id)
	for i, at := range times[1:] {
		longest = max(longest, at.Sub(times[i]))
	}
	return longest
}

func (b *backlog) requireEmptyWithin(limit time.Duration) {
	left := func() int64 {
		stats, err := b.Stats(b.t.Context())
		require.NoError(b.t, err)
		return stats.Backlog
	}
	for start := time.Now(); left() > 0; time.Sleep(time.Second) {
		require.Less(b.t, time.Since(start), limit, "%d messages are left", left())
	}
}

func TestASlowPublisherClearsItsBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		batchSize, keys, bodySize, standbys int
		perMessage, ownTimeout, outage      time.Duration
		noContext, oneConnection            bool
	}{
		"the default batch":        {batchSize: 1000, keys: 2500, perMessage: 30 * time.Millisecond},
		"a hook without a context": {keys: 1000, perMessage: 300 * time.Millisecond, noContext: true},
		"two replicas":             {keys: 500, perMessage: 300 * time.Millisecond, standbys: 1},
		"large bodies":             {keys: 100, perMessage: time.Second, bodySize: 100_000},
		"its own timeout":          {keys: 500, perMessage: 300 * time.Millisecond, ownTimeout: 5 * time.Second},
		"one connection":           {keys: 500, perMessage: 300 * time.Millisecond, oneConnection: true},
		"after an outage":          {keys: 500, perMessage: 300 * time.Millisecond, outage: 2 * time.Minute},
	} {
		simulateBacklog(t, name, func(t *testing.T, b *backlog) {
			if c.batchSize > batchSize || c.bodySize > 0 {
				testkit.Long(t)
			}
			connection, outageEnd := make(chan struct{}, 1), time.Now().Add(c.outage)
			publish := func(ctx context.Context, msgs []idemoutbox.Message) []error {
				ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.ownTimeout, time.Hour))
				defer cancel()
				if time.Now().Before(outageEnd) {
					<-ctx.Done()
				}
				for _, m := range msgs {
					if ctx.Err() != nil && !c.noContext {
						break
					}
					if c.oneConnection {
						connection <- struct{}{}
					}
					time.Sleep(c.perMessage)
					b.send(m)
					if c.oneConnection {
						<-connection
					}
				}
				return slices.Repeat([]error{ctx.Err()}, len(msgs))
			}
			b.enqueue("placed", c.keys, c.bodySize)
			b.enqueue("paid", c.keys, c.bodySize)
			for range 1 + c.standbys {
				b.start(idemoutbox.Relay{BatchSize: c.batchSize, PollInterval: rarePolls, Publisher: idemoutbox.PublisherFunc(publish)})
			}
			ownTime := time.Duration(2*c.keys) * c.perMessage
			b.requireEmptyWithin(c.outage + ownTime*5/2)
			for key := range c.keys {
				placed := b.attempts(fmt.Sprint("placed ", key))
				if c.noContext {
					placed = placed[:1] // an abandoned call sends late duplicates
				}
				require.Less(t, placed[len(placed)-1], b.attempts(fmt.Sprint("paid ", key))[0])
			}
			require.NotEmpty(t, b.log.Lines("publishing failed", "Relay.BatchSize"))
		})
	}
}

// Each call takes a second, whatever its size, so batches that stayed small would take long.
func TestBatchesAreFullAgainAfterAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		confirms  int // messages of each call, in the outage
		hangs     bool
		wantsHint bool
	}{
		"a silent broker":         {hangs: true, wantsHint: true},
		"a broker that refuses":   {},
		"one that confirms a few": {hangs: true, confirms: 2},
	} {
		simulateBacklog(t, name, func(t *testing.T, b *backlog) {
			end := time.Now().Add(50 * time.Second)
			b.enqueue("paid", 5*batchSize, 0)
			publish := func(ctx context.Context, msgs []idemoutbox.Message) []error {
				if time.Now().After(end) {
					time.Sleep(time.Second)
					return make([]error, len(msgs))
				}
				if c.hangs {
					<-ctx.Done()
				}
				errs := slices.Repeat([]error{errRefused}, len(msgs))
				clear(errs[:min(c.confirms, len(errs))])
				return errs
			}
			b.start(idemoutbox.Relay{Publisher: idemoutbox.PublisherFunc(publish), Backoff: func(int) time.Duration { return 0 }})
			time.Sleep(time.Until(end))
			b.requireEmptyWithin(45 * time.Second)
			require.Equal(t, c.wantsHint, len(b.log.Lines("BatchSize")) > 0)
		})
	}
}

// partialOutage is a Publisher for which the topic "hanging" hangs. Other messages fail their first attempt.
func (b *backlog) partialOutage(ctx context.Context, msgs []idemoutbox.Message) []error {
	errs := make([]error, len(msgs))
	for i, m := range msgs {
		if attempt := b.send(m); m.Topic == "hanging" {
			errs[i] = context.DeadlineExceeded
		} else if attempt == 1 {
			errs[i] = errRefused
		}
	}
	if slices.Contains(errs, context.DeadlineExceeded) {
		<-ctx.Done()
	}
	return errs
}

// lockedRow is a Store in which another transaction holds the first row from its second failure on.
type lockedRow struct{ idemoutbox.Store }

func (s lockedRow) Fail(ctx context.Context, token string, failures []idemoutbox.Failure) error {
	free := slices.DeleteFunc(slices.Clone(failures), func(f idemoutbox.Failure) bool { return f.Seq == 1 && f.Attempts > 1 })
	if err := s.Store.Fail(ctx, token, free); err != nil || len(free) == len(failures) {
		return err
	}
	return &idemoutbox.LockedError{Seqs: []int64{1}}
}

func TestANewFailureIsRetriedSoonBesideADestinationThatHangs(t *testing.T) {
	for name, c := range map[string]struct {
		hanging, bodySize int
		locked            bool
		within            time.Duration
	}{
		"less than a batch": {hanging: batchSize / 2, within: time.Second},
		"a backlog":         {hanging: 2*batchSize - 10, within: 45 * time.Second},
		"large bodies":      {hanging: 2*batchSize - 10, bodySize: 20_000, within: 45 * time.Second},
		"a locked row":      {hanging: 2*batchSize - 10, locked: true, within: 45 * time.Second},
	} {
		simulateBacklog(t, name, func(t *testing.T, b *backlog) {
			relay := idemoutbox.Relay{Publisher: idemoutbox.PublisherFunc(b.partialOutage)}
			if c.locked {
				relay.Store = lockedRow{b.Store}
			}
			b.enqueue("hanging", c.hanging, c.bodySize)
			b.start(relay)
			time.Sleep(2 * time.Minute)
			for i := range 8 {
				b.commit(idemoutbox.Message{ID: fmt.Sprint(i), Topic: "good"})
				time.Sleep(53 * time.Second)
				attempts := b.attempts(fmt.Sprint(i))
				require.GreaterOrEqual(t, len(attempts), 2)
				require.Less(t, attempts[1].Sub(attempts[0]), c.within)
			}
		})
	}
}

// Any message of a backlog may be a good one, however often it has failed. A scan takes 10 seconds a page.
// The 90 seconds are those of Relay's godoc, and hold only for the default PollInterval.
func TestSmallBatchesStarveNoMessageOfABacklog(t *testing.T) {
	for name, c := range map[string]struct {
		batchSize, pages int
		poll, within     time.Duration
	}{
		"three pages":                     {batchSize, 3, 0, (30 + 90) * time.Second},
		"a scan as long as the two turns": {10, 18, rarePolls, (180 + 180) * time.Second},
	} {
		simulateBacklog(t, name, func(t *testing.T, b *backlog) {
			b.enqueue("hanging", c.pages*c.batchSize, 0)
			b.start(idemoutbox.Relay{BatchSize: c.batchSize, PollInterval: c.poll, Publisher: idemoutbox.PublisherFunc(b.partialOutage)})
			time.Sleep(15 * time.Minute)
			for key := range c.pages * c.batchSize {
				require.Less(t, b.longestWait(fmt.Sprint("hanging ", key)), c.within)
			}
		})
	}
}
