package idemstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/semaphore"
)

const (
	defaultLease = 30 * time.Second
	minLease     = time.Millisecond
	storeTimeout = 5 * time.Second // for each call of the store
	maxRenewing  = time.Hour       // for work that never returns

	// No breaker stands before the retries of a ClaimFirst, so they are few at a time, and slow down.
	maxConcurrentRetries = 8
	minRetryBackoff      = 100 * time.Millisecond
	maxRetryBackoff      = time.Second
)

// ClaimFirst is a [Runner] for work that no transaction covers, such as a call to a
// payment provider: it claims, calls the work, and completes the claim. If the work
// fails, it releases the claim, and the work may run again.
//
// ClaimFirst begins no transaction. If the work calls [Do] or [Once] with a store's InTx or InSQLTx, that
// must be its last step. The commit calls [Committed], which marks all the work as done, so a later step
// that fails never runs again.
//
// A process that dies in the middle leaves a claim behind. After its lease the work runs
// again, although it may have been done. The same is true if the store fails at the end
// of the work, and for longer than the lease. If that must not happen, set KeepFailed.
//
// If the store fails after the work, Run still succeeds, and the completion is retried in the background.
// The work's result is kept in memory for as long as the store is down. But from half a lease after the work,
// the retries leave the result out if the store responds to lookups and still refuses the completion, in case
// the result is too large. A database that is read-only then, even for a moment at the end of an outage,
// therefore loses the result. The work counts as done, but its retries get [ErrNoResult] from [Once], or 409
// from an endpoint. After an outage, it takes two retries to see a refusal, which is ten seconds if they time
// out. The claim's lease can end meanwhile.
//
// Keep results small. If one takes over five seconds both to write and to read, as 1 MB does at 100 KB/s,
// the store seems to be down. The retries then go on for as long as the result is to be kept, and other
// claims' leases can end meanwhile.
//
// Don't copy a ClaimFirst, and don't change its fields after the first Run. Call
// [ClaimFirst.Close] before the program ends.
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/docs/providers.md.
type ClaimFirst struct {
	Store Store // required

	// Lease is how long a claim lasts after its process has died. The default is 30 seconds.
	// While the work runs, the claim is renewed every third of it, for an hour at most. The
	// context of the work ends with the cause ErrLost if the claim is another's, or if no
	// renewal has succeeded for as long as the claim lasts.
	//
	// So work is ended one lease after its first hour, with an error that says so, and each
	// retry begins it again. For a longer job, set Lease to more than the job takes; after a
	// crash the job then waits for that long. Or split it into steps with IDs of their own.
	Lease time.Duration

	// KeepFailed stops a retry from running work again that has failed or crashed. Set it for a provider
	// without idempotency keys, which would charge twice. The work must then set its own timeout, since
	// its context has neither the caller's deadline nor its cancellation.
	//
	// The failure is remembered for the retention, which is Run's argument keep: an endpoint's
	// Policy.Keep, an inbox's window, or the duration passed to [Once]. All replicas must use the
	// same retention.
	//
	// If the work returns a result together with an error, retries get that result. If it returns only
	// an error, panics, or dies with its process, nobody knows whether it was done. Retries then get
	// ErrRunning for up to one Lease, and after that ErrInterrupted. The work can run again once an
	// operator has removed the claim with the Store's Forget, or the retention has passed.
	// [Interrupted] lists these claims, if the store is an [Inspector].
	KeepFailed bool

	// KeepFingerprint refuses a retry that has another fingerprint, even if the first run has failed or
	// crashed. Such a retry gets ErrMismatch until the retention (Run's argument keep) has passed.
	//
	// Set it if the work passes [IDFrom] to a provider. A call that timed out may still have charged,
	// and the provider would answer a retry for another amount with that first charge. The option costs
	// one more write, and a client that corrects an invalid request needs a new key.
	KeepFingerprint bool

	Logger *slog.Logger // for a store that fails during or after the work; nil: slog.Default()

	initOnce    sync.Once
	completions completionQueue // a claim is pending from the start of its Run
	failing     atomic.Int64    // pending claims of which a retry has failed
	latestRetry atomic.Int32    // the retryFinding of the latest failed retry with a result
	renewalLog  backoff.Throttle
}

var _ Runner = (*ClaimFirst)(nil)

// Run implements [Runner]. At most 10,000 claims may be under way at once. Above that Run
// returns an error. A Run inside work that holds the same ID in the same store returns an
// error that wraps [idem.ErrInvalidOption].
func (f *ClaimFirst) Run(ctx context.Context, c Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*Record, error) {
	if c.ID == (ID{}) {
		_, err := work(ctx)
		return nil, err
	}
	r, err := f.newRun(c, keep)
	if err != nil {
		return nil, err
	}
	f.initOnce.Do(f.init)
	fits := f.completions.add()
	defer f.completions.done()
	if !fits {
		return nil, fmt.Errorf("idemstore: %d claims are under way, the most there may be", maxPending)
	}
	if rec, err := r.acquire(ctx); rec != nil || err != nil {
		return rec, err
	}
	return nil, r.run(ctx, work)
}

func (f *ClaimFirst) init() {
	f.completions.calls = make(semaphore.Semaphore, maxConcurrentRetries)
	f.completions.minBackoff = minRetryBackoff
	f.completions.maxBackoff = maxRetryBackoff
}

func (f *ClaimFirst) newRun(c Claim, keep time.Duration) (*claimRun, error) {
	c.Token = NewToken()
	r := &claimRun{runner: f, claim: c, lease: cmp.Or(f.Lease, defaultLease), keep: keep}
	r.ttl = r.lease
	if f.KeepFailed {
		r.ttl = keep
	}
	switch {
	case f.Store == nil:
		return nil, errkind.New(idem.ErrInvalidOption, "idemstore: ClaimFirst has no Store")
	case r.lease < minLease:
		return nil, errkind.New(idem.ErrInvalidOption, "idemstore: Lease is %v, but must be at least %v", f.Lease, minLease)
	case keep <= 0:
		return nil, errkind.New(idem.ErrInvalidOption, "idemstore: keep is %v, but must be greater than 0", keep)
	}
	return r, nil
}

// Close waits until all running work has ended and the store has recorded each outcome. That includes
// writes to the store that have failed and are being retried in the background.
//
// Call it after you have stopped taking new work, for example after http.Server.Shutdown, and before you
// close the store's connections. If ctx ends first, the error says how many claims are left.
func (f *ClaimFirst) Close(ctx context.Context) error {
	return f.completions.drain(ctx)
}

// retry repeats a call until the store takes it or returns ErrLost, for about limit at most, and
// returns its last error. An outage is logged once, however many claims wait. The first call has
// firstTimeout.
func (f *ClaimFirst) retry(limit, firstTimeout time.Duration, call storeCall) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	failed, timeout := false, firstTimeout
	err := f.completions.retry(ctx, func() error {
		err := callDetached(ctx, timeout, call)
		timeout = storeTimeout
		switch {
		case errors.Is(err, ErrLost): // no retry can change that
			cancel()
		case err != nil && !failed:
			failed = true
			if f.failing.Add(1) == 1 {
				f.log(slog.LevelWarn, "idemstore: the store fails, and claims wait for it", "error", err)
			}
		}
		return err
	})
	if failed && f.failing.Add(-1) == 0 {
		f.log(slog.LevelInfo, "idemstore: no claim waits for the store any more")
	}
	return err
}

func (f *ClaimFirst) log(level slog.Level, text string, args ...any) {
	logging.Log(context.Background(), f.Logger, level, text, args...)
}
