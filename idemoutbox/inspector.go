package idemoutbox

import (
	"context"
	"iter"
	"time"
)

// Inspector is an [Admin] that also shows the relay's lease, and lists any number of parked
// messages. The outboxes of pgstore and sqlstore implement it.
type Inspector interface {
	Admin

	// Lease returns the state of the lease that the active relay holds.
	Lease(ctx context.Context) (Lease, error)

	// AllParked yields the parked messages, oldest first, in constant memory. An error is the last
	// item. It is no snapshot: a message that is parked or retried meanwhile may be listed or not.
	AllParked(ctx context.Context) iter.Seq2[Record, error]
}

// Lease tells whether an outbox has an active relay. It is zero if no relay has ever run.
type Lease struct {
	Taken bool // a relay has had the lease, now or earlier

	// Left is the time until the lease ends unless it is renewed, by the database's clock. If it
	// is negative, the lease expired or was released so long ago.
	Left time.Duration
}

// Held reports whether a relay has the lease now.
func (l Lease) Held() bool { return l.Left > 0 }
