package idemstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/logging"
)

// ErrNoResult is wrapped by the error of [Once] if the work is done and won't run again, but
// its result can't be stored or read.
var ErrNoResult = errors.New("idemstore: the work is done, but its result is not available")

// Once runs fn once for the ID of c, and returns its result. Later calls within the duration keep
// return the stored result without calling fn. Use it for RPC methods, webhooks and cron jobs. If c has
// a Fingerprint, a call with the same ID and another fingerprint gets [ErrMismatch].
//
// Choose a keep that outlasts the caller's retries, which take three days for Stripe's webhooks. A retry
// after that runs fn again.
//
// Inside the handler of an [Inbox], pass a [ClaimFirst]. With InTx of pgstore, the claim is rolled
// back with the handler, so each retry calls fn again. InTx of sqlstore returns an error there.
//
// # Errors
//
// The errors are those of [Runner.Run]. An error of fn isn't stored, and the next call runs fn
// again, unless the error is [ErrKept]. Once doesn't wait for a call that is under way: it
// returns [ErrRunning]. If the store fails before fn is called, the error wraps [ErrUnavailable].
//
// If ctx ends, pgstore cancels fn, while sqlstore lets fn finish and commit.
//
// # The stored result
//
// The result is stored as JSON, so later calls get only what encoding/json preserves. For another
// encoding, return a []byte. If the result can't be encoded or decoded, the work stays committed
// and the error is [ErrNoResult]. With that error, and with [ErrLost], the call that ran fn still
// returns its result.
//
// If T changes, it must still decode the stored results.
//
// Give T only exported fields of concrete types. Otherwise the call that runs fn returns the right result,
// but later calls may not: a field of an interface type can fail to decode, unexported fields come back
// empty, and an integer above 2^53 in an interface comes back rounded. When Once stores such a result,
// it logs a warning to [slog.Default], once for each type.
func Once[T any](ctx context.Context, runner Runner, c Claim, keep time.Duration, fn func(context.Context) (T, error)) (T, error) {
	var zero T
	switch {
	case runner == nil:
		return zero, errors.New("idemstore: the runner of Once is nil")
	case fn == nil:
		return zero, errors.New("idemstore: the function of Once is nil")
	case c.ID == ID{}:
		return zero, errors.New("idemstore: the claim of Once has the zero ID, but needs one from NewID")
	}
	if c.Fingerprint.lacksVersion() && !onceFingerprints.noVersion.Swap(true) {
		logging.Log(ctx, nil, slog.LevelWarn, "idemstore: a fingerprint of Once has the version 0", "hint", noVersionHint)
	}
	if logging.LacksUnit(keep, logging.LeastWindow) && !onceUnitLogged.Swap(true) {
		logging.WarnOfUnit(ctx, nil, "the keep of idemstore.Once", keep, logging.LeastWindow)
	}
	var result T
	var stored []byte
	var encodeErr error
	called := false
	rec, err := runner.Run(ctx, c, keep, func(ctx context.Context) (_ []byte, err error) {
		called = true
		if result, err = fn(ctx); err != nil {
			result = zero
			return nil, err
		}
		// To fail now would release the claim of work that not every Runner can roll back.
		stored, encodeErr = encodeResult(result)
		return stored, nil
	})
	switch {
	case err == nil && rec != nil:
		if attrs := onceFingerprints.firstOtherVersion(rec.Fingerprint, c.Fingerprint); attrs != nil {
			logging.Log(ctx, nil, slog.LevelWarn, "idemstore: a known ID of Once has a fingerprint of another version, so it is replayed without a comparison", attrs...)
		}
		return decodeResult[T](rec.Result)
	case errors.Is(err, ErrLost):
		return result, err
	case err != nil && !called && ctx.Err() == nil && !isRefusal(err):
		return zero, fmt.Errorf("%w: %w", ErrUnavailable, err)
	case err != nil:
		return zero, err
	case encodeErr == nil:
		warnOfReplay(ctx, result, stored)
	}
	return result, encodeErr
}

// These are shared by all calls of Once, which has no value to keep them in.
var (
	onceFingerprints fingerprintLog
	onceUnitLogged   atomic.Bool
)

// isRefusal reports whether a Runner has declined the work, as opposed to failing at the claim.
func isRefusal(err error) bool {
	return errors.Is(err, ErrRunning) || errors.Is(err, ErrMismatch) || errors.Is(err, ErrInterrupted) ||
		errors.Is(err, idem.ErrInvalidOption)
}

func encodeResult[T any](result T) (stored []byte, err error) {
	defer func() {
		if v := recover(); v != nil { // in a MarshalJSON method
			err = fmt.Errorf("%w: encode %T: panic: %v", ErrNoResult, result, v)
		}
	}()
	if stored, err = json.Marshal(&result); err != nil {
		return nil, fmt.Errorf("%w: encode %T: %w", ErrNoResult, result, err)
	}
	return stored, nil
}

func decodeResult[T any](stored []byte) (result T, err error) {
	var zero T
	defer func() {
		if v := recover(); v != nil { // in an UnmarshalJSON method
			result, err = zero, fmt.Errorf("%w: decode %T: panic: %v", ErrNoResult, zero, v)
		}
	}()
	if len(stored) == 0 {
		return zero, fmt.Errorf("%w: none was stored", ErrNoResult)
	}
	if err := json.Unmarshal(stored, &result); err != nil {
		return zero, fmt.Errorf("%w: decode %T: %w", ErrNoResult, result, err)
	}
	return result, nil
}
