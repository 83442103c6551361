package idemstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/enclosing"
)

// claimAttempts bounds the race with holders that release a claim between its refusal and its lookup.
const claimAttempts = 3

const longWorkHint = "set Lease to more than the work takes, or split the work into steps with IDs of their own"

// errNotReturned is the outcome of work that panicked or called runtime.Goexit.
var errNotReturned = errors.New("idemstore: the work didn't return")

// claimRun is one claim on its way through [ClaimFirst]. It has nothing of the caller's,
// since it may outlive the call.
type claimRun struct {
	runner *ClaimFirst
	claim  Claim
	since  time.Time     // from before the claim was written: it lasts at least from then
	lease  time.Duration // renewed every third of it
	ttl    time.Duration // how long the claim lasts without a renewal
	keep   time.Duration // how long a completed one lasts
}

// acquire claims the work. A record or an error means that it must not run.
func (r *claimRun) acquire(ctx context.Context) (*Record, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	rec, err := r.tryClaim(ctx)
	if rec != nil && rec.Token != r.claim.Token {
		return r.resolveDuplicate(ctx, *rec)
	}
	if err == nil && r.keepsFingerprint() {
		if err = r.bindFingerprint(ctx); errors.Is(err, ErrMismatch) {
			r.releaseNow(ctx)
			return nil, err
		}
	}
	if err == nil && time.Since(r.since) >= r.ttl {
		err = r.reclaim()
	}
	if ctx.Err() != nil { // the caller has gone, perhaps after the claim was written
		err = ctx.Err()
	}
	if err == nil || errors.Is(err, ErrRunning) {
		return nil, err
	}
	r.releaseInBackground()
	return nil, fmt.Errorf("idemstore: claim: %w", err)
}

// tryClaim claims in the store. A record is the claim that is there. Its token tells whose it
// is, also after a claim whose reply was lost.
func (r *claimRun) tryClaim(ctx context.Context) (*Record, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	r.since = time.Now()
	var claimErr error
	for range claimAttempts {
		var won bool
		if won, claimErr = r.runner.Store.Claim(ctx, r.claim, r.ttl); won && claimErr == nil {
			return nil, nil
		}
		rec, found, err := r.runner.Store.Lookup(ctx, r.claim.ID)
		if err != nil {
			return nil, errors.Join(claimErr, err)
		}
		if found {
			return &rec, nil
		}
	}
	if claimErr != nil {
		return nil, claimErr
	}
	return nil, ErrRunning // each time its holder had just gone
}

// reclaim renews a claim whose response came so late that it may have expired.
func (r *claimRun) reclaim() error {
	r.since = time.Now()
	held, err := r.renew()
	switch took := time.Since(r.since); {
	case err != nil:
		return err
	case !held:
		return ErrRunning
	case took >= r.ttl:
		return fmt.Errorf("the store's response took %v, but the claim lasts only %v", took, r.ttl)
	}
	return nil
}

// resolveDuplicate returns the result of Run if the claim is another run's.
func (r *claimRun) resolveDuplicate(ctx context.Context, rec Record) (*Record, error) {
	if enclosing.Holds(ctx, rec.Token) {
		return nil, enclosing.ErrOwnClaim
	}
	done, err := rec.Answer(r.claim)
	// Every renewal makes the claim last for keep again. This one has missed them.
	if r.runner.KeepFailed && errors.Is(err, ErrRunning) && rec.Left < r.keep-r.lease {
		return nil, ErrInterrupted
	}
	// The holder may be the changed work, and about to be refused.
	if r.keepsFingerprint() && errors.Is(err, ErrMismatch) && !rec.Done {
		if same, _, lookupErr := r.compareWithFirst(ctx); same || lookupErr != nil {
			return nil, cmp.Or(lookupErr, ErrRunning)
		}
	}
	return done, err
}

// run calls work while it renews the claim, and finalizes it whatever becomes of work.
func (r *claimRun) run(ctx context.Context, work func(context.Context) ([]byte, error)) (err error) {
	if r.runner.KeepFailed {
		ctx = context.WithoutCancel(ctx)
	}
	ctx, mark := withMark(WithID(ctx, r.claim.ID))
	ctx, leave := enclosing.Enter(ctx, r.claim.Token)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var tooLong atomic.Bool
	renewer := &renewal{
		renew: r.renew,
		lost: func(pastLimit bool) {
			if pastLimit {
				tooLong.Store(true)
				r.log(slog.LevelWarn, "idemstore: work has outlasted the renewals of its claim, so its context ends", "limit", maxRenewing, "hint", longWorkHint)
			}
			cancel(ErrLost)
		},
		since:    r.since,
		interval: r.lease / renewalsPerLease,
		ttl:      r.ttl,
		limit:    maxRenewing,
	}
	renewer.start()
	var result []byte
	err = errNotReturned
	defer func() {
		leave()
		renewer.stop()
		if err != nil && tooLong.Load() {
			err = fmt.Errorf("idemstore: ClaimFirst renews a claim for %v at most, and has ended the work's context; %s: %w", maxRenewing, longWorkHint, err)
		}
		err = r.finalize(ctx, result, err, mark.committed.Load())
	}()
	result, err = work(ctx)
	return err
}

func (r *claimRun) renew() (held bool, err error) {
	err = callDetached(context.Background(), storeTimeout, func(ctx context.Context) (err error) {
		held, err = r.runner.Store.Renew(ctx, r.claim, r.ttl)
		return err
	})
	if err != nil && r.runner.renewalLog.Allow(warnInterval) {
		r.log(slog.LevelWarn, "idemstore: a claim can't be renewed", "error", err,
			"hint", "if the work shares the store's connection pool, give the store a pool of its own")
	}
	return held, err
}

// finalize completes or releases the claim, and returns the error of Run.
func (r *claimRun) finalize(ctx context.Context, result []byte, err error, committed bool) error {
	if committed && err != nil && !r.runner.KeepFailed {
		result = nil // replayed, it would make something that was done look as if it had failed
	}
	switch {
	case err == nil, committed, r.runner.KeepFailed && result != nil:
		if lost := r.complete(ctx, result); lost != nil {
			return errors.Join(lost, err)
		}
	case r.runner.KeepFailed: // nobody knows how far it came: leave the claim as a crash would
	default:
		r.releaseNow(ctx)
		return err
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrKept, err)
	}
	return nil
}

func (r *claimRun) release(ctx context.Context) error { return r.runner.Store.Release(ctx, r.claim) }

// releaseNow waits for one attempt, so that a retry finds the claim free.
func (r *claimRun) releaseNow(ctx context.Context) {
	if callDetached(ctx, storeTimeout, r.release) != nil {
		r.releaseInBackground()
	}
}

// releaseInBackground retries the release until the claim has expired, which has the same effect.
func (r *claimRun) releaseInBackground() {
	r.runner.completions.background(func() { _ = r.runner.retry(r.ttl, storeTimeout, r.release) })
}

// complete returns ErrLost if the claim is another's. If the store fails, complete
// goes on in the background: the work is done, whether the store knows it or not.
func (r *claimRun) complete(ctx context.Context, result []byte) error {
	err := callDetached(ctx, storeTimeout, func(ctx context.Context) error {
		return r.runner.Store.Complete(ctx, r.claim, result, r.keep)
	})
	if err == nil || errors.Is(err, ErrLost) {
		return err
	}
	r.runner.completions.background(func() { r.retryCompletion(result) })
	return nil
}

// retryCompletion retries for as long as the completed claim would have lasted. After half a lease it
// leaves out a result that the store refuses, since that must not cost the claim. The first retry may
// take a third of the lease, in case the store is only slow.
func (r *claimRun) retryCompletion(result []byte) {
	dropResultAt := time.Now().Add(r.lease / 2)
	hadResult := result != nil
	// Retries take turns, so a claim also goes by the latest retry of any claim. If each had to find out
	// by itself that results time out, the leases would end in the queue. Its own retries count as well,
	// since the other claims may be on a shard that is down.
	own, shared := storeDown, &r.runner.latestRetry
	err := r.runner.retry(r.keep, max(storeTimeout, r.lease/renewalsPerLease), func(ctx context.Context) error {
		latest := max(own, retryFinding(shared.Load()))
		if latest == storeRefuses && time.Now().After(dropResultAt) {
			result = nil
		}
		err := r.runner.Store.Complete(ctx, r.claim, result, r.keep)
		if err != nil && !errors.Is(err, ErrLost) && result != nil {
			own = r.diagnose(latest)
			shared.Store(int32(own))
		}
		return err
	})
	switch {
	case errors.Is(err, ErrLost):
		r.log(slog.LevelWarn, "idemstore: work may have been done twice: another process claimed it while its completion was retried")
	case err != nil:
		r.log(slog.LevelError, "idemstore: a completion was given up: the store never learned that the work is done", "after", r.keep, "error", err)
	case hadResult && result == nil:
		r.log(slog.LevelWarn, "idemstore: a completion was stored without its result, so there is nothing to replay")
	}
}

// retryFinding is what a failed retry with a result has shown about the store. The values are
// ordered: a higher one is closer to dropping the result.
type retryFinding int32

const (
	storeDown    retryFinding = iota - 1
	storeUp                   // but perhaps only since the retry; a store counts as up at first
	storeRefuses              // it was up both before and after the retry
)

// diagnose looks the claim up after a failed retry. The lookup has its own timeout, since the result may
// have used up that of the retry. A renewal can't serve here, since none may follow a Complete.
func (r *claimRun) diagnose(before retryFinding) retryFinding {
	err := callDetached(context.Background(), storeTimeout, func(ctx context.Context) error {
		_, _, err := r.runner.Store.Lookup(ctx, r.claim.ID)
		return err
	})
	switch {
	case err != nil:
		return storeDown
	case before == storeDown:
		return storeUp
	}
	return storeRefuses
}

// log names the claim by its ID in the store, and by the key that the work got from [IDFrom].
func (r *claimRun) log(level slog.Level, text string, args ...any) {
	r.runner.log(level, text, append([]any{"claim", fmt.Sprintf("%x", r.claim.ID[:]), "key", r.claim.ID.Key()}, args...)...)
}
