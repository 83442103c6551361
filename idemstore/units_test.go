package idemstore_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestADurationWithoutAUnitIsLoggedOnce(t *testing.T) {
	defer slog.SetDefault(slog.Default())
	ctx, db, message := t.Context(), new(idemtest.DB), idem.NewAutoAck("m", idem.ID)
	handle := func(context.Context, idem.Delivery) error { return nil }
	receiveTwice := func(r *idem.Receiver[idem.Delivery]) {
		r.Handle = handle
		_, _ = r.Receive(ctx, message), r.Receive(ctx, message)
	}
	for _, c := range []struct {
		setting string
		least   time.Duration
		use     func(d time.Duration)
	}{
		{"idem.WithWindow", time.Second, func(d time.Duration) { _, _ = idem.NewGenerational(idem.WithWindow(d)) }},
		{"idem.WithLease", time.Millisecond, func(d time.Duration) { _, _ = new(idem.Guards).Get("q", idem.WithLease(d)) }},
		{"Receiver.Timeout", time.Millisecond, func(d time.Duration) { receiveTwice(&idem.Receiver[idem.Delivery]{Timeout: d}) }},
		{"Receiver.HoldTimeout", time.Millisecond, func(d time.Duration) { receiveTwice(&idem.Receiver[idem.Delivery]{HoldTimeout: d}) }},
		{"Receiver.Drain", time.Millisecond, func(d time.Duration) { receiveTwice(&idem.Receiver[idem.Delivery]{Drain: d}) }},
		{"idemstore.WithWindow", time.Second, func(d time.Duration) { _, _ = idemstore.NewGuard(idemstore.NewMemory(), "g", idemstore.WithWindow(d)) }},
		{"WithQuarantineMaxRun", time.Millisecond, func(d time.Duration) {
			idemstore.Quarantine(idemstore.NewMemory(), "c", handle, idemstore.WithQuarantineMaxRun(d))
		}},
		{"WithInboxWindow", time.Second, func(d time.Duration) { idemstore.Inbox(db, "c", handle, idemstore.WithInboxWindow(d)) }},
		{"WithInboxWindow", time.Second, func(d time.Duration) {
			for range 2 {
				_, _ = idemstore.Do(ctx, db, "c", idem.ID("m"), func(context.Context) error { return nil }, idemstore.WithInboxWindow(d))
			}
		}},
		{"keep", time.Second, func(d time.Duration) {
			for range 2 {
				_, _ = idemstore.Once(ctx, db, idemstore.Claim{ID: idemstore.NewID("k")}, d, func(context.Context) (int, error) { return 0, nil })
			}
		}},
	} {
		var log testkit.Log
		slog.SetDefault(log.Logger())
		idemstore.ForgetWarnings()
		c.use(c.least)
		c.use(600)
		assert.Len(t, log.Lines("lack its unit"), 1, c.setting)
		assert.Len(t, log.Lines("level=WARN", c.setting, "value=600ns"), 1, c.setting)
	}
}

// idemlambda gives its copy of the Receiver such a HoldTimeout.
func TestTheDurationsOfAnAdaptersCopyAreNotLogged(t *testing.T) {
	var log testkit.Log
	r := (&idem.Receiver[idem.Delivery]{Logger: log.Logger()}).WithHandle(func(context.Context, idem.Delivery) error { return nil })
	r.HoldTimeout = time.Nanosecond
	assert.NoError(t, r.Receive(t.Context(), idem.NewAutoAck("m", idem.ID)))
	assert.Empty(t, log.String())
}
