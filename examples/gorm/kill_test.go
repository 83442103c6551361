//go:build slow

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

func TestEachOrderIsBilledOnceDespiteKillsAndAnOutage(t *testing.T) {
	if args := strings.Fields(os.Getenv("IDEM_TEST_SERVE")); len(args) > 0 {
		require.NoError(t, serve(t.Context(), args[0], args[1], args[2]))
		return
	}
	const total, kills, billsPerKill = 600, 12, 30
	_, dsn := testkit.PostgresSchema(t)
	orm, db, err := open(dsn, 1)
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, orm.AutoMigrate(&bill{}))
	proxy, proxied := testproxy.ForURL(t, dsn)
	proxy.SetLatency(10 * time.Millisecond) // so that each kill meets open transactions

	orders, billed := testkit.Name(), testkit.Name()
	ch := declare(t, orders, billed)
	publish := func(n int) {
		order := amqp.Publishing{MessageId: fmt.Sprint("m", n), Body: fmt.Appendf(nil, `{"id": "o%d", "cents": 500}`, n)}
		require.NoError(t, ch.PublishWithContext(t.Context(), "", orders, false, false, order))
	}
	for n := range total {
		if publish(n); n%10 == 0 {
			publish(n)
		}
	}

	awaitBills := func(n int64) {
		testkit.Eventually(t, fmt.Sprint(n, " bills"), func() bool { return countRows(t, orm, "bills") >= n })
	}
	start := func() (kill func()) {
		process := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
		process.Env = append(os.Environ(), "IDEM_TEST_SERVE="+proxied+" "+orders+" "+billed)
		require.NoError(t, process.Start())
		return func() {
			require.NoError(t, process.Process.Kill())
			require.ErrorContains(t, process.Wait(), "killed")
		}
	}
	for n := range kills {
		before, kill := countRows(t, orm, "bills"), start()
		if n == kills/2 {
			awaitBills(before + 1)
			proxy.Refuse()
			time.Sleep(6 * time.Second)
			proxy.Restore()
		}
		awaitBills(before + billsPerKill)
		kill()
	}
	require.Less(t, countRows(t, orm, "bills"), int64(total), "the kills came too late")
	kill := start()
	defer kill()
	awaitBills(total)
	testkit.Eventually(t, "the queue and the outbox are empty", func() bool {
		return countMessages(t, ch, orders) == 0 && countRows(t, orm, "idem_outbox") == 0
	})

	var bills []bill
	require.NoError(t, orm.Find(&bills).Error)
	billedOrders, stored, announced := map[string]bool{}, map[bill]bool{}, map[bill]bool{}
	for _, b := range bills {
		billedOrders[b.OrderID], stored[b] = true, true
	}
	for range countMessages(t, ch, billed) { // a relay may publish an event again
		event, _, err := ch.Get(billed, true)
		require.NoError(t, err)
		var b bill
		require.NoError(t, json.Unmarshal(event.Body, &b))
		announced[b] = true
	}
	require.Len(t, bills, total)
	require.Len(t, billedOrders, total)
	require.Equal(t, stored, announced)
	require.Zero(t, countMessages(t, ch, orders+".dead"))
}
