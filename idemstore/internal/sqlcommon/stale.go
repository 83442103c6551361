package sqlcommon

import (
	"context"
	"database/sql/driver"
	"errors"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// RetryStale repeats a write that a connection has refused as read-only or broken. write must
// discard such a connection. After a failover all idle connections may be stale, so it gets a try
// for each of them, and one for a new connection.
//
// A stale connection that was in use can return in time to take the last try. The caller then sees
// an outage, and tries again later. A try for each connection in use would avoid that, but would
// flood a server that stays read-only with new ones.
func RetryStale(idle func() int, write func() error) error {
	err := write()
	if !isStale(err) {
		return err
	}
	for left := idle() + 1; left > 0 && isStale(err); left-- {
		err = write()
	}
	return err
}

func isStale(err error) bool { return IsReadOnly(err) || errors.Is(err, driver.ErrBadConn) }

// DiscardReadOnly clears the store's pool of read-only connections, if one of them may have failed
// a transaction with cause. It sends a write that changes nothing through [RetryStale]. That also
// reaches the connection of an ORM's transaction, and spares a pool that wasn't the cause.
//
// It returns cause, as idem.Transient if a new connection is read-only too. A message without an id
// has no claim that would show that outage.
func DiscardReadOnly(ctx context.Context, store idemstore.Store, cause error) error {
	if IsReadOnly(cause) && IsReadOnly(store.Release(ctx, idemstore.Claim{})) {
		return idem.Transient(cause)
	}
	return cause
}
