package pgstore_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// The outage begins while all calls are under way, and lasts for over half a lease.
func TestCheckoutKeepsItsChargesThroughAnOutage(t *testing.T) {
	const orders = 16
	lease := testkit.ByTier(time.Second, time.Second, 30*time.Second)
	s := newShop(t, pgtest.MaxConns(orders))
	proxy, dsn := testproxy.ForURL(t, s.dsn)
	var charges atomic.Int32
	outage, begin := context.WithCancel(t.Context())
	defer begin()
	c := &checkout{pool: s.pool, charge: func(context.Context, string, Order) (Charge, error) {
		charges.Add(1)
		<-outage.Done()
		return Charge{Status: "paid"}, nil
	}}
	c.inbox(pgtest.Pool(t, dsn), pgstore.WithSchema(s.schema))
	c.calls.Lease, c.calls.Logger = lease, s.log.Logger()
	handleAll := func() (wait func()) {
		var handlers sync.WaitGroup
		for i := range orders {
			handlers.Go(func() { assert.NoError(t, c.handle(t.Context(), deliver(Order{Number: strconv.Itoa(i)}))) })
		}
		return handlers.Wait
	}

	wait := handleAll()
	testkit.Eventually(t, "all calls", func() bool { return charges.Load() == orders })
	proxy.Refuse()
	begin()
	wait()
	_, err := s.pool.Exec(t.Context(), "DELETE FROM payments") // the outage has rolled the handlers back
	require.NoError(t, err)
	during, cancel := context.WithTimeout(t.Context(), lease*5/6)
	defer cancel()
	require.ErrorContains(t, c.calls.Close(during), "16 claims are not settled")
	proxy.Restore()
	require.NoError(t, c.calls.Close(t.Context()))

	handleAll()()
	assert.Equal(t, orders, s.number("SELECT count(*) FROM payments WHERE status = 'paid'"))
	assert.EqualValues(t, orders, charges.Load())
}
