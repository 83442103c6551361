//go:build go1.25

package idemstore_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/backoff"
)

// condition is the state of a store. It gives a call its delay, and returns its error if it fails.
type condition func(ctx context.Context, hasResult bool) error

func healthy(context.Context, bool) error { return nil }

func refusesConnections(context.Context, bool) error { return errDown }

func silent(ctx context.Context, _ bool) error {
	<-ctx.Done()
	return ctx.Err()
}

func refusesResults(_ context.Context, hasResult bool) error {
	if hasResult {
		return errors.New("the result is too large")
	}
	return nil
}

func timesOutOnResults(ctx context.Context, hasResult bool) error {
	if hasResult {
		return silent(ctx, hasResult)
	}
	return nil
}

func slowBy(delay time.Duration) condition {
	return func(ctx context.Context, _ bool) error {
		backoff.Sleep(ctx, delay)
		return ctx.Err()
	}
}

// until is c for the first d of a synctest bubble, and then next.
func (c condition) until(d time.Duration, next condition) condition {
	return func(ctx context.Context, hasResult bool) error {
		if sinceStart() < d {
			return c(ctx, hasResult)
		}
		return next(ctx, hasResult)
	}
}

// ailing is a store whose claims succeed, and whose other calls depend on a condition.
type ailing struct {
	*idemstore.Memory
	conditionOf func(idemstore.ID) condition
}

func (s ailing) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	if err := s.conditionOf(c.ID)(ctx, result != nil); err != nil {
		return err
	}
	return s.Memory.Complete(ctx, c, result, keep)
}

func (s ailing) Lookup(ctx context.Context, id idemstore.ID) (idemstore.Record, bool, error) {
	if err := s.conditionOf(id)(ctx, false); err != nil {
		return idemstore.Record{}, false, err
	}
	return s.Memory.Lookup(ctx, id)
}

func TestAResultIsDroppedOnlyIfTheStoreRefusesIt(t *testing.T) {
	const s = time.Second
	down := condition(refusesConnections)
	for name, tt := range map[string]struct {
		store  condition
		claims int // more than 8 wait for their turn to retry
		want   string
		within time.Duration // the default lease is 30 seconds
	}{
		"down for 20 s":                           {down.until(20*s, healthy), 40, "paid", 22 * s},
		"down for 120 s":                          {down.until(120*s, healthy), 40, "paid", 122 * s},
		"silent for a minute":                     {condition(silent).until(60*s, healthy), 40, "paid", 72 * s},
		"refuses the result":                      {refusesResults, 40, "", 17 * s},
		"times out on the result":                 {timesOutOnResults, 40, "", 27 * s},
		"takes 6 s for each call":                 {slowBy(6 * s), 8, "paid", 12 * s},
		"down for 2 s, and then takes 3 s":        {down.until(2*s, slowBy(3*s)), 8, "paid", 7 * s},
		"down for 18 s, and then refuses it":      {down.until(18*s, refusesResults), 40, "", 22 * s},
		"down for 2 s, and then times out on it":  {down.until(2*s, timesOutOnResults), 100, "", 27 * s},
		"down for 14 s, and then times out on it": {down.until(14*s, timesOutOnResults), 100, "", 29 * s},
		"silent for 27 s":                         {condition(silent).until(27*s, healthy), 40, "paid", 37 * s},
		"refuses it for 10 s, and then is down":   {condition(refusesResults).until(10*s, down).until(40*s, healthy), 40, "paid", 42 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := ailing{idemstore.NewMemory(), func(idemstore.ID) condition { return tt.store }}
				f := &idemstore.ClaimFirst{Store: store, Logger: slog.New(slog.DiscardHandler)}
				for i := range tt.claims {
					go func() { _, _ = f.Run(t.Context(), claimOf(strconv.Itoa(i)), time.Hour, returns("paid")) }()
				}
				synctest.Wait()
				require.NoError(t, f.Close(t.Context()))
				for i := range tt.claims {
					isDone(t, &idemstore.ClaimFirst{Store: store.Memory}, claimOf(strconv.Itoa(i)), tt.want)
				}
				require.LessOrEqual(t, sinceStart(), tt.within)
			})
		})
	}
}

func TestAnOutageOfAnotherShardDoesNotCostARefusedResultItsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := ailing{idemstore.NewMemory(), func(id idemstore.ID) condition {
			if id == claimOf("refused").ID {
				return refusesResults
			}
			return condition(refusesConnections).until(time.Minute, healthy)
		}}
		f := &idemstore.ClaimFirst{Store: store, Logger: slog.New(slog.DiscardHandler)}
		for i := range 10 {
			runsNow(t, f, claimOf(strconv.Itoa(i)))
		}
		runsNow(t, f, claimOf("refused"))
		time.Sleep(20 * time.Second) // simulated: past half of the lease, but not its end
		isDone(t, f, claimOf("refused"), "")
		require.NoError(t, f.Close(t.Context()))
	})
}

// Duplicates have taken half of the claims, whose leases have ended in the outage.
func TestALostClaimIsNoRefusalOfTheOthersResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := ailing{idemstore.NewMemory(), func(idemstore.ID) condition { return condition(refusesConnections).until(time.Minute, healthy) }}
		f := &idemstore.ClaimFirst{Store: store, Logger: slog.New(slog.DiscardHandler)}
		for i := range 40 {
			runsNow(t, f, claimOf(strconv.Itoa(i)))
		}
		time.Sleep(45 * time.Second) // simulated: the leases have ended, and the store is still down
		for i := range 20 {
			runsNow(t, &idemstore.ClaimFirst{Store: store.Memory}, claimOf(strconv.Itoa(i)))
		}
		require.NoError(t, f.Close(t.Context()))
		for i := range 40 {
			isDone(t, f, claimOf(strconv.Itoa(i)), "done now")
		}
	})
}
