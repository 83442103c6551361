package sqloutbox

import (
	"context"
	"time"
)

// Acquire implements idemoutbox.Store. It reads first, so that standbys take no locks.
func (t *Table) Acquire(ctx context.Context, token string, ttl time.Duration) (bool, error) {
	const (
		verb        = "acquire the lease"
		isAvailable = "(token IN (@token, '') OR expires_at <= {now})" // a released lease is free, whatever the clock says
	)
	p := params{"token": token, "micros": ttl.Microseconds()}

	available, err := query(ctx, t, verb, "SELECT "+isAvailable+" FROM {idem_outbox_leases} WHERE outbox = @outbox", p, scanValue[bool])
	found := len(available) > 0
	if err != nil || found && !available[0] {
		return false, err
	}
	if !found {
		insert := "INSERT INTO {idem_outbox_leases} (outbox, token, expires_at) VALUES (@outbox, '', {now}) "
		if _, err := t.exec(ctx, verb, insert+t.dialect.keepExisting, p); err != nil {
			return false, err
		}
	}
	n, err := t.exec(ctx, verb, `UPDATE {idem_outbox_leases} SET token = @token, expires_at = {later}
		WHERE outbox = @outbox AND `+isAvailable, p)
	return n > 0, err
}

// Release implements idemoutbox.Store.
func (t *Table) Release(ctx context.Context, token string) error {
	_, err := t.exec(ctx, "release the lease", `UPDATE {idem_outbox_leases} SET token = '', expires_at = {now}
		WHERE outbox = @outbox AND token = @token`, params{"token": token})
	return err
}
