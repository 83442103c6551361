package idemoutbox

import (
	"context"
	"fmt"
	"time"
)

// Store is an outbox as its [Relay] sees it. Services don't call these methods. Test an
// implementation with idemtest.TestOutbox.
//
// A wrapper around a Store must pass on the context, and keep each record's Stamp and Position. If
// it leaves a record out of a page, the later messages of that key wait.
type Store interface {
	// Name tells the outbox from others in the same database.
	Name() string
	// Acquire takes or renews the outbox's lease for ttl from now. It reports false while
	// another token holds it.
	Acquire(ctx context.Context, token string, ttl time.Duration) (bool, error)
	// Release ends the lease if token holds it.
	Release(ctx context.Context, token string) error
	// Fetch returns one page of a scan over the keys.
	Fetch(ctx context.Context, scan Scan) (Page, error)
	// Delete removes messages that the broker has confirmed. It needs no lease: a
	// confirmation holds whichever relay got it. See [Fetched] and [LockedError].
	Delete(ctx context.Context, seqs []int64) error
	// Fail records failed attempts. It does nothing if another token has taken the lease.
	// See [Fetched] and [LockedError].
	Fail(ctx context.Context, token string, failures []Failure) error
}

// SQLStore is a Store that tells the relay more about its database. The outboxes of pgstore and
// sqlstore implement it.
type SQLStore interface {
	Store
	// Schema tells outboxes of one name apart for [WakeStore]. It is empty if it is not known.
	Schema() string
	// PoolUsage returns the connections in use and their limit, or 0 if there is no limit.
	PoolUsage() (inUse, limit int)
}

type fetchedKey struct{}

// Fetched is for authors of stores. In a relay's call of Delete or Fail, it returns the batch as
// Fetch returned it. A failover can give a Seq to another message, so a Store must change a row
// only if it is still the record's. The batch travels in the context to get through wrappers.
func Fetched(ctx context.Context) []Record {
	batch, _ := ctx.Value(fetchedKey{}).([]Record)
	return batch
}

// LockedError is what Delete and Fail may return instead of waiting for another transaction.
// They have written all other rows. The relay repeats the call for Seqs, and only their keys wait.
type LockedError struct{ Seqs []int64 }

func (e *LockedError) Error() string {
	return fmt.Sprintf("another transaction has locked %d of the messages, among them seq %v", len(e.Seqs), e.Seqs[:min(len(e.Seqs), 10)])
}

// Admin is an outbox as its operator sees it. Any process may call these methods.
type Admin interface {
	// Stats counts the messages that have not been published. It reads the whole backlog, so
	// don't call it for each request.
	Stats(ctx context.Context) (Stats, error)
	// Parked lists at most limit parked messages whose Seq is above after, oldest first.
	Parked(ctx context.Context, after int64, limit int) ([]Record, error)
	// Retry hands parked messages back to the relay. It returns how many of seqs were parked.
	//
	// Before a retry you may correct the row's topic, headers or body with SQL. Select the row by
	// seq, since MySQL would otherwise lock other rows too.
	Retry(ctx context.Context, seqs ...int64) (int64, error)
	// Discard deletes parked messages for good, so that their keys go on without them. It
	// returns how many of seqs were parked.
	Discard(ctx context.Context, seqs ...int64) (int64, error)
}

// Record is a message in a store.
type Record struct {
	Message
	Seq       int64         // the row's number, which rises with each Enqueue
	Age       time.Duration // since Enqueue, by the database's clock
	Attempts  int           // that have failed
	LastError string
	Corrupt   error // why the row can't be decoded, as after a wrong edit. The relay parks it
	// Stamp tells the row from others that have had its Seq. Only the Store reads it; see [Fetched].
	Stamp int64
	// Position counts the records of its key that the Store has put before it in the page. If a
	// wrapper withholds one of those, the relay leaves this one for later too.
	Position int
}

// Scan selects a [Page]. A scan visits every key once, so a long queue behind one key costs
// the others nothing. A message without a key counts as a key of its own.
type Scan struct {
	// Retries selects the failed messages whose backoff is over. Otherwise the scan yields
	// the first message of each key that has no failed or parked message.
	Retries  bool
	After    int64  // Next of the previous page; 0 begins a scan
	Limit    int    // of messages
	MaxBytes int    // the page ends with the message that brings their sizes up to this
	Focus    *Focus // may be nil, and a Store may ignore it
}

// Focus names messages that should not wait until a scan comes round to them. The Store adds
// them to the page, within its bounds, wherever the scan stands.
type Focus struct {
	// Keys asks a scan of new messages for a run of each key: up to Depth of its first messages,
	// unless it has a failed or parked one. A run must come from one snapshot of the database,
	// or it could lack a message that commits meanwhile and yet have its successor.
	Keys  []string
	Depth int
	// Seqs asks a scan of retries for those of these messages whose backoff is over.
	Seqs []int64
}

// Page is a part of a scan. It may be empty although the scan goes on.
type Page struct {
	Records []Record // by rising Seq; at most one of a key, except that a Focus allows runs
	Next    int64    // 0 at the end of the scan
}

// Failure is an attempt to publish that has failed.
type Failure struct {
	Seq      int64
	Attempts int // including this one
	Error    string
	Park     bool
	Backoff  time.Duration // until the next attempt, unless Park is set
}
