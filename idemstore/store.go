package idemstore

import (
	"context"
	"errors"
	"time"

	"github.com/idem-go/idem"
)

type (
	// ID names a piece of work. [NewID] makes one. The zero ID claims nothing.
	ID [32]byte
	// Token is random and tells the holder of a claim from everyone else. [NewToken]
	// makes one, for each claim a new one.
	Token [16]byte
	// Fingerprint is what else must be equal for two claims to be of the same work, such
	// as the hash of a request's body. [NewFingerprint] makes one. Its first byte is the
	// version of the way it was made: fingerprints of different versions are not
	// compared, and neither is the zero Fingerprint.
	Fingerprint [32]byte
)

// Claim is the right to do one piece of work.
type Claim struct {
	ID          ID
	Token       Token
	Fingerprint Fingerprint
}

// Record is a claim as the store has it.
type Record struct {
	Claim
	Done   bool          // false: the work is running, or its process has died
	Result []byte        // nil: there is nothing to replay. An empty result isn't nil.
	Left   time.Duration // until the store forgets the claim
}

// Answer returns what a [Runner] returns for c if the store has r already: r itself if
// the work is done, else ErrRunning. If the fingerprints differ, it is ErrMismatch.
func (r Record) Answer(c Claim) (*Record, error) {
	switch {
	case r.Fingerprint.contradicts(c.Fingerprint):
		return nil, ErrMismatch
	case !r.Done:
		return nil, ErrRunning
	}
	return &r, nil
}

// Store keeps claims. Each method is one atomic step, doesn't wait for a claim's
// holder, and may be repeated. It returns soon after the deadline of ctx. If ctx is
// cancelled earlier, it may still wait for the reply. After an error the step may have
// been taken or not.
//
// Times are the store's own: a claim whose time is over doesn't exist, for any method.
// They are greater than 0. All methods may be called from any goroutine. Package
// idemtest tests an implementation against these promises.
type Store interface {
	// Claim writes c as running and reports whether it did. It doesn't if there is a
	// claim of that ID, even if it is c.
	Claim(ctx context.Context, c Claim, lease time.Duration) (won bool, err error)
	// Renew makes a running claim last for lease from now, and writes it again if the
	// store has none of that ID. It reports false if the claim is another's, or done.
	// Its holder never calls it beside or after its own Complete or Release of c.
	Renew(ctx context.Context, c Claim, lease time.Duration) (held bool, err error)
	// Complete makes c done for keep from now, and writes it if the store has none of
	// that ID. A claim with another token stays, and the error is ErrLost.
	Complete(ctx context.Context, c Claim, result []byte, keep time.Duration) error
	// Release removes c if it is running. It returns nil if there is nothing to remove.
	Release(ctx context.Context, c Claim) error
	// Lookup returns the claim of that ID.
	Lookup(ctx context.Context, id ID) (rec Record, found bool, err error)
	// Forget removes a claim, running or done, and reports whether there was one.
	Forget(ctx context.Context, id ID) (bool, error)
}

// Runner does the work of a claim once.
//
// An implementation derives the work's context from the caller's, so that it has the caller's values,
// and adds [WithID]. If it has a transaction, it writes the claim in it, and calls [Committed] with the
// caller's context after the commit. If the commit loses a conflict, it returns [ErrRunning] or an
// [idem.Transient] error, since any other error uses one of the message's attempts.
//
// Test it with idemtest.TestRunner. That suite never writes, so a Runner with transactions needs
// idemtest.TestHandler too.
type Runner interface {
	// Run claims c, calls work, and keeps the claim with its result for the duration keep. It ignores
	// c.Token, and makes a new token.
	//
	//	nil, nil        work was done now
	//	record, nil     it was done before; what work did now, if it ran, was rolled back
	//	ErrRunning      it is being done elsewhere: try again later, never take it for done
	//	ErrInterrupted  it has begun and may be half done: it won't run again until Store.Forget or the end of keep
	//	ErrMismatch     the claim is there with another fingerprint
	//	ErrKept         work, or what followed it, failed now, and it won't run again within keep
	//	ErrLost         work was done now, but took so long that it may have run elsewhere too
	//	ErrUnknown      the connection was lost during the commit: try again
	//	ErrUnavailable  it was lost before the commit, and nothing is kept: try again
	//	other errors    nothing is kept
	//
	// A record counts only without an error. Callers ignore one that is returned beside an error.
	//
	// If ctx ends before work has begun, work doesn't run, and the error is that of ctx.
	// Work that succeeds is kept, even if ctx has ended meanwhile. Its result must not be
	// changed after that.
	//
	// Run doesn't wait for another claim. A zero ID claims nothing, but work still runs, in
	// its transaction where there is one. If work panics, the claim is settled as after an
	// error, and the panic goes on.
	Run(ctx context.Context, c Claim, keep time.Duration, work func(context.Context) (result []byte, err error)) (*Record, error)
}

// BatchRunner is a Runner that can claim many messages in one transaction, for [BatchInbox].
type BatchRunner interface {
	Runner

	// RunBatch writes a claim for each message, under its [MessageID], and calls work in the same
	// transaction. If work returns nil, the claims commit together with its writes, and last for the
	// duration keep. Otherwise both are rolled back.
	// With another [ClaimLayout] than the default, Lookup and Forget also need the [OrderedMessageID].
	//
	// first tells work for each message whether it is new. An id that occurs twice is new only the
	// first time, and a message without an id is always new. Unlike Run, RunBatch waits for other
	// transactions that hold one of the claims. Its errors are those of Run: it returns ErrRunning if one
	// of the claims is stored, but not done.
	RunBatch(ctx context.Context, consumer string, messages []idem.Identity, keep time.Duration, work func(ctx context.Context, first []bool) error) error
}

// The errors of a Runner and a Store. They may be wrapped.
var (
	ErrRunning     = errors.New("idemstore: the work is being done elsewhere")
	ErrInterrupted = errors.New("idemstore: the work was interrupted and won't run again before its claim is forgotten")
	ErrMismatch    = errors.New("idemstore: the claim was made with another fingerprint")
	ErrKept        = errors.New("idemstore: the work failed and won't run again")
	ErrUnknown     = errors.New("idemstore: the connection was lost during the commit")
	ErrLost        = errors.New("idemstore: the claim is held by somebody else")
)
