//go:build go1.25

package idemstore_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestADuplicateHidesNoOtherFailure(t *testing.T) {
	duplicate, reject := fmt.Errorf("billing: %w", idem.ErrDuplicate), idem.WithOutcome(errWork, idem.Reject)
	wrap := func(a, b error) error { return fmt.Errorf("%w: %w", a, b) }
	deep := duplicate
	for range 200 {
		deep = errors.Join(deep, duplicate)
	}
	for want, errs := range map[idem.Result][]error{
		idem.Skipped: {
			duplicate, deep, wrap(duplicate, errWork), wrap(errWork, duplicate), idem.Transient(duplicate),
			errors.Join(duplicate, wrap(duplicate, errWork)),
		},
		idem.Handled:  {errors.Join(duplicate, idem.WithOutcome(nil, idem.Ack))},
		idem.Rejected: {errors.Join(duplicate, reject), wrap(duplicate, reject), idem.WithOutcome(duplicate, idem.Reject)},
		idem.Retried: {
			errors.Join(duplicate, errWork), errors.Join(errWork, duplicate), fmt.Errorf("steps: %w", errors.Join(deep, errWork)),
			errors.Join(duplicate, idem.Transient(errWork)), wrap(duplicate, idem.Transient(errWork)),
			wrap(errDown, errors.Join(duplicate, errWork)), fmt.Errorf("steps: %w", idem.BatchErrors{duplicate, errWork}),
		},
	} {
		for i, err := range errs {
			handle := func(context.Context, *inboxtest.Delivery) error { return err }
			assert.Equal(t, want, firstResult(t, handle), "Receiver: %v %d", want, i)
			batch := idem.Batch(func(context.Context, []*inboxtest.Delivery) error { return err }, idem.BatchOptions{})
			assert.Equal(t, want, firstResult(t, batch), "Batch: %v %d", want, i)

			db, commits := idemtest.NewDB(), want == idem.Skipped || want == idem.Handled
			_, doErr := idemstore.Do(t.Context(), db, "billing", idem.ID("m1"), func(context.Context) error { return err })
			assert.Equal(t, commits, doErr == nil, "Do: %v %d", want, i)
			ranAgain, _ := idemstore.Do(t.Context(), db, "billing", idem.ID("m1"), doesNothing)
			assert.Equal(t, commits, !ranAgain, "the claim: %v %d", want, i)
		}
	}
}

// firstResult returns the result of the first event of a message.
func firstResult(t *testing.T, handle inboxtest.Handler) (result idem.Result) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	r := &idem.Receiver[*inboxtest.Delivery]{Handle: handle, Logger: new(testkit.Log).Logger(), Observe: func(_ context.Context, e idem.Event) {
		result = cmp.Or(result, e.Result)
		stop()
	}}
	_ = r.Receive(ctx, &inboxtest.Delivery{ID: "m1"})
	return result
}

// failsOnce returns a step that fails at its first call for each message.
func failsOnce() inboxtest.Handler {
	var called sync.Map
	return func(_ context.Context, d *inboxtest.Delivery) error {
		if _, again := called.LoadOrStore(d.ID, nil); !again {
			return errWork
		}
		return nil
	}
}

// inTurn returns a handler that stops at the first error of its steps.
func inTurn(steps ...inboxtest.Handler) inboxtest.Handler {
	return func(ctx context.Context, d *inboxtest.Delivery) (err error) {
		for i := 0; i < len(steps) && err == nil; i++ {
			err = steps[i](ctx, d)
		}
		return err
	}
}

// inBatches calls handle for each message of a batch. Without BatchErrors it stops at the first error.
func inBatches(withBatchErrors bool, handle inboxtest.Handler) inboxtest.Handler {
	return idem.Batch(func(ctx context.Context, batch []*inboxtest.Delivery) error {
		time.Sleep(time.Millisecond) // lets the next batch fill
		results := make(idem.BatchErrors, len(batch))
		for i, d := range batch {
			if results[i] = handle(ctx, d); results[i] != nil && !withBatchErrors {
				return results[i]
			}
		}
		return results.Err()
	}, idem.BatchOptions{})
}

func TestAStepAfterAnInboxIsWarnedOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inbox := func(consumer string, handle inboxtest.Handler) inboxtest.Handler {
			return idemstore.Inbox(idemtest.NewDB(), consumer, handle)
		}
		batchInbox := func(handle inboxtest.Handler) inboxtest.Handler {
			return idemstore.BatchInbox(idemtest.NewDB(), "billing", func(ctx context.Context, batch []*inboxtest.Delivery) error {
				return handle(ctx, batch[0])
			}, idem.BatchOptions{})
		}
		billing := func() inboxtest.Handler { return inbox("billing", handlesNothing) }
		do := func(consumer string, step inboxtest.Handler) inboxtest.Handler {
			db := idemtest.NewDB()
			return func(ctx context.Context, d *inboxtest.Delivery) error {
				_, err := idemstore.Do(ctx, db, consumer, idem.ID(d.ID), func(ctx context.Context) error { return step(ctx, d) })
				return err
			}
		}
		tenants := []inboxtest.Handler{inbox("even", failsOnce()), inbox("odd", failsOnce())}
		retried, billed, once := inbox("billing", failsOnce()), billing(), failsOnce()

		for name, c := range map[string]struct {
			handle                     inboxtest.Handler
			afterCommit, secondInboxes int
		}{
			"a step fails":                  {inTurn(billing(), failsOnce()), 1, 0},
			"a second inbox":                {inTurn(billing(), inbox("shipping", handlesNothing)), 0, 1},
			"a second inbox fails":          {inTurn(billing(), inbox("shipping", failsOnce())), 1, 1},
			"one name in two databases":     {inTurn(billing(), billing()), 0, 1},
			"after BatchInbox":              {inTurn(batchInbox(handlesNothing), inbox("shipping", failsOnce())), 1, 1},
			"in a batch":                    {inBatches(true, inTurn(billing(), inbox("shipping", failsOnce()))), 1, 1},
			"in a batch that fails wholly":  {inBatches(false, inTurn(billing(), failsOnce())), 1, 0},
			"retries":                       {inbox("billing", failsOnce()), 0, 0},
			"retries of BatchInbox":         {batchInbox(failsOnce()), 0, 0},
			"a step before the inbox":       {inTurn(failsOnce(), billing()), 0, 0},
			"Quarantine":                    {idemstore.Quarantine(idemstore.NewMemory(), "billing", inbox("billing", failsOnce())), 0, 0},
			"Do for each step":              {inTurn(do("billing", handlesNothing), do("shipping", failsOnce())), 0, 0},
			"one inbox in a batch":          {inBatches(true, inTurn(failsOnce(), inbox("billing", failsOnce()))), 0, 0},
			"one inbox in a splitting loop": {inBatches(false, inbox("billing", failsOnce())), 0, 0},
			"an inbox for each tenant": {func(ctx context.Context, d *inboxtest.Delivery) error {
				return tenants[d.ID[0]%2](ctx, d)
			}, 0, 0},
			"a retry within the run": {func(ctx context.Context, d *inboxtest.Delivery) error {
				_ = retried(ctx, d)
				return retried(ctx, d)
			}, 0, 0},
			"a failure beside a duplicate": {func(ctx context.Context, d *inboxtest.Delivery) error {
				_ = billed(context.Background(), d) //nolint:contextcheck // as by an earlier run
				return errors.Join(billed(ctx, d), once(ctx, d))
			}, 0, 0},
		} {
			var log testkit.Log
			r := &idem.Receiver[*inboxtest.Delivery]{Handle: c.handle, Logger: log.Logger()}
			var received sync.WaitGroup
			for id := range 6 {
				received.Go(func() {
					d := &inboxtest.Delivery{ID: fmt.Sprint(id)}
					assert.NoError(t, r.Receive(t.Context(), d), name)
					assert.Equal(t, idem.Ack, d.Settled(), name)
				})
			}
			received.Wait()
			assert.Len(t, log.Lines("WARN", "after its inbox had committed", "consumer=billing", errWork.Error()), c.afterCommit, name)
			assert.Len(t, log.Lines("WARN", "second inbox", "idemstore.Do"), c.secondInboxes, name)
			assert.Len(t, log.Lines("WARN"), c.afterCommit+c.secondInboxes, name)
		}
	})
}

func TestDoInsideItsOwnInboxFailsLoudly(t *testing.T) {
	store, db := idemstore.NewMemory(), idemtest.NewDB()
	type wrapped struct{ idemstore.Store }
	for name, runners := range map[string][2]idemstore.Runner{
		"ClaimFirst":       {&idemstore.ClaimFirst{Store: store}, &idemstore.ClaimFirst{Store: wrapped{store}}},
		"idemtest.DB":      {db, db},
		"in another store": {memoryRunner(), memoryRunner()},
	} {
		idemstore.ForgetWarnings()
		var log testkit.Log
		ran := false
		handle := idemstore.Inbox(runners[0], "billing", func(ctx context.Context, d *inboxtest.Delivery) (err error) {
			id, _ := d.Identity()
			ran, err = idemstore.Do(ctx, runners[1], "billing", id, doesNothing, inboxLogTo(&log))
			return err
		}, inboxLogTo(io.Discard))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		err := handle(ctx, &inboxtest.Delivery{ID: "m1"})
		cancel()
		if name == "in another store" {
			assert.NoError(t, err)
			assert.True(t, ran)
			continue
		}
		require.ErrorIs(t, err, idem.ErrInvalidOption, name)
		assert.Len(t, log.Lines("ERROR", "held by the work around", "remove the inner call"), 1, name)
		assert.Equal(t, idem.Retried, firstResult(t, handle), name)
	}
}

func TestWorkThatHasReturnedEnclosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := new(flaky)
		store.down("Release") // so the claim stays
		f := &idemstore.ClaimFirst{Store: store}
		var workCtx context.Context
		_, _ = f.Run(t.Context(), claimOf("a"), time.Hour, func(ctx context.Context) ([]byte, error) {
			workCtx = context.WithoutCancel(ctx)
			return nil, errWork
		})
		_, err := f.Run(workCtx, claimOf("a"), time.Hour, fails)
		assert.ErrorIs(t, err, idemstore.ErrRunning)
		store.on(nil)
		assert.NoError(t, f.Close(t.Context()))
	})
}
