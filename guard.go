package idem

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/idem-go/idem/internal/logging"
)

// State is what a guard knows about a message.
type State uint8

const (
	// Begun means that the message may run now: the claim is yours.
	Begun State = iota
	// InFlight means that another claim of the message is not settled yet. A shared guard can also
	// answer it while its store is down. Call Wait, and then TryBegin again. Don't ack, since the other
	// run may fail, and don't requeue at once, which can use up the broker's delivery limit.
	InFlight
	// Completed means that the message was handled before.
	Completed
)

// String returns the name of the constant.
func (s State) String() string {
	return enumName("State", uint8(s), "Begun", "InFlight", "Completed")
}

// Claim is the right to handle one message. The claim is settled when it is completed or
// released. It is a small comparable value. The zero Claim settles nothing.
type Claim struct {
	id    Identity
	token uint64
	hash  uint64 // of the id; only Generational uses it
}

// NewClaim returns a claim. It is for guards written elsewhere, which give each claim a
// token of its own. Such a claim may be lost unnoticed, so it covers one run: a [Receiver]
// releases it and calls TryBegin again just before each retry.
func NewClaim(id Identity, token uint64) Claim { return Claim{id: id, token: token} }

// Identity returns the identity that the claim was begun with.
func (c Claim) Identity() Identity { return c.id }

// Token returns the number that no other claim of the guard has. It is 0 only in the zero
// Claim.
func (c Claim) Token() uint64 { return c.token }

// isLocal reports whether c lives in this process's memory alone, so that only its lease ends it.
// It is a property of the claim, since a wrapper may hide the guard's type and methods.
func (c Claim) isLocal() bool { return c.hash != 0 || c.token == 0 }

// IdempotencyGuard decides for each delivery whether its message has to run.
// [Generational] keeps its ids in this process's memory; a guard written elsewhere
// may share them between replicas. All methods may be called from any goroutine.
// Package idemtest tests an implementation against these promises.
type IdempotencyGuard interface {
	// TryBegin claims a message. With Begun the claim is yours: settle it with
	// Complete or Release. With any other state it is the zero Claim. TryBegin does
	// not wait for another claim. An identity with an empty ID always begins.
	TryBegin(ctx context.Context, id Identity) (Claim, State)

	// Wait waits while TryBegin would answer InFlight. It may return early, so call
	// TryBegin again. If ctx ends first, Wait returns its error.
	Wait(ctx context.Context, id Identity) error

	// Complete records that the message is handled. Like Release, it also works after ctx
	// has ended: ctx is only there for tracing.
	Complete(ctx context.Context, c Claim)

	// Release gives up the claim, so the message may run again. It has no effect on a
	// claim that is settled, so it can be deferred.
	Release(ctx context.Context, c Claim)
}

// Do calls fn unless the message was handled before, and reports whether it called fn.
// While another claim of the message is in flight, Do waits.
//
// A nil error means that the message is handled: ack it. After an error, log it, back off and call Do
// again. Requeue the message only after about 25 seconds of that, or at a shutdown, since immediate
// requeues use up the broker's delivery limit. On Kafka, never go on to the next record, whose commit
// would cover this one.
//
// The error is that of fn, or that of ctx if ctx ended before fn could run.
// If fn fails or panics, the message may run again. If guard is nil, fn always runs.
//
// Don't call Do for a message that the caller has already claimed in the same guard, as in the handler of a
// [Receiver] with that guard: it would wait for itself.
//
// A skipped duplicate is logged at Debug, to the result of the guard's method Logger if it has one.
func Do(ctx context.Context, guard IdempotencyGuard, id Identity, fn func(context.Context) error) (ran bool, err error) {
	if guard == nil {
		return true, fn(ctx)
	}
	claim, state, err := begin(ctx, guard, id)
	if err != nil {
		return false, err
	}
	if state == Completed {
		logDuplicate(ctx, guard, id)
		return false, nil
	}
	defer guard.Release(ctx, claim) // no effect once completed
	if err := fn(ctx); err != nil {
		return true, err
	}
	guard.Complete(ctx, claim)
	return true, nil
}

// begin waits until the message is completed, or can be claimed.
func begin(ctx context.Context, guard IdempotencyGuard, id Identity) (Claim, State, error) {
	for {
		if err := ctx.Err(); err != nil {
			return Claim{}, InFlight, err
		}
		claim, state := guard.TryBegin(ctx, id)
		if err := ctx.Err(); err != nil && state == Begun { // it ended while the guard asked its store
			guard.Release(ctx, claim)
			return Claim{}, InFlight, err
		}
		if state != InFlight {
			return claim, state, nil
		}
		if err := guard.Wait(ctx, id); err != nil {
			return Claim{}, InFlight, err
		}
	}
}

func logDuplicate(ctx context.Context, guard IdempotencyGuard, id Identity) {
	logger := slog.Default()
	if g, ok := guard.(interface{ Logger() *slog.Logger }); ok {
		logger = cmp.Or(g.Logger(), logger)
	}
	if logger.Enabled(ctx, slog.LevelDebug) {
		logger.LogAttrs(ctx, slog.LevelDebug, "idem: duplicate skipped", slog.String("queue", id.Destination), slog.String("id", logging.ShortID(id.ID)))
	}
}
