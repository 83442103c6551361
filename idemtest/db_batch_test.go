//go:build go1.25

package idemtest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

// runBatch returns which of the messages are new. Its work ends with what end returns.
func runBatch(ctx context.Context, db *idemtest.DB, end func() error, ids ...string) (first []bool, err error) {
	var messages []idem.Identity
	for _, id := range ids {
		messages = append(messages, idem.IDAt(id, "orders"))
	}
	err = db.RunBatch(ctx, "shop", messages, time.Hour, func(_ context.Context, isNew []bool) error {
		first = isNew
		return end()
	})
	return first, err
}

func commit() error { return nil }

func TestDBBatchFindsTheNewMessages(t *testing.T) {
	db := idemtest.NewDB()
	_, err := runBatch(t.Context(), db, commit, "old", "")
	require.NoError(t, err)
	_, err = runBatch(t.Context(), db, func() error { return errFull }, "failed")
	require.ErrorIs(t, err, errFull)

	first, err := runBatch(t.Context(), db, commit, "twice", "old", "", "failed", "twice", "")
	require.NoError(t, err)
	assert.Equal(t, []bool{true, false, true, true, false, true}, first)

	assert.ErrorIs(t, inTx(t.Context(), db, func(ctx context.Context) error {
		_, err := runBatch(ctx, db, commit, "nested")
		return err
	}), idem.ErrInvalidOption)
}

// Batches claim in one order, so they wait without a deadlock.
func TestDBBatchesWaitForEachOther(t *testing.T) {
	for name, holderResult := range map[string]error{"commit": nil, "rollback": errFull} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := idemtest.NewDB()
				var runs sync.WaitGroup
				runs.Go(func() {
					_, _ = runBatch(t.Context(), db, func() error { time.Sleep(time.Minute); return holderResult }, "held")
				})
				synctest.Wait()

				impatient, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := runBatch(impatient, db, commit, "a", "held", "b")
				require.ErrorIs(t, err, context.DeadlineExceeded)

				// In the order given, each of these would hold a claim that the other needs.
				var firsts [2][]bool
				for i, ids := range [][]string{{"a", "held", "b"}, {"b", "held", "a"}} {
					runs.Go(func() { firsts[i], _ = runBatch(t.Context(), db, commit, ids...) })
				}
				runs.Wait()
				assert.ElementsMatch(t, [][]bool{{true, holderResult != nil, true}, {false, false, false}}, firsts)
			})
		})
	}
}

func TestDBUnderBatchInbox(t *testing.T) {
	s := newShop()
	batched := idemstore.BatchInbox(s.db, "shop", func(ctx context.Context, batch []*idem.AutoAck[string]) error {
		err := s.sell(ctx, batch[0].Msg())
		if batch[0].Msg() == "poison" {
			return errors.Join(err, errFull)
		}
		return err
	}, idem.BatchOptions{})
	single := idemstore.Inbox(s.db, "shop", func(ctx context.Context, d *idem.AutoAck[string]) error { return s.sell(ctx, d.Msg()) })

	require.ErrorIs(t, batched(t.Context(), idemtest.NewDelivery("m1", "poison")), errFull)
	require.NoError(t, batched(t.Context(), idemtest.NewDelivery("m1", "tea")))
	require.ErrorIs(t, batched(t.Context(), idemtest.NewDelivery("m1", "tea")), idem.ErrDuplicate)
	require.ErrorIs(t, single(t.Context(), idemtest.NewDelivery("m1", "tea")), idem.ErrDuplicate)
	s.assertSold(t, "tea")
}
