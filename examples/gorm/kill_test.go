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

	awaitBills := func(p *process, n int64) {
		p.await(fmt.Sprint(n, " bills"), func() bool { return countRows(t, orm, "bills") >= n })
	}
	for n := range kills {
		before, p := countRows(t, orm, "bills"), startProcess(t, proxied, orders, billed)
		if n == kills/2 {
			// An outage would end a process that is still starting. Each worker of the killed process
			// may have a commit on its way, so only a further bill shows that the new one works.
			awaitBills(p, before+workers+1)
			proxy.Refuse()
			time.Sleep(6 * time.Second)
			proxy.Restore()
		}
		awaitBills(p, before+billsPerKill)
		p.kill()
	}
	require.Less(t, countRows(t, orm, "bills"), int64(total), "the kills came too late")
	p := startProcess(t, proxied, orders, billed)
	awaitBills(p, total)
	p.await("the queue and the outbox are empty", func() bool {
		return countMessages(t, ch, orders) == 0 && countRows(t, orm, "idem_outbox") == 0
	})
	p.kill()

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

// process is the service, which the test's own program runs until it is killed or the test ends.
type process struct {
	t      *testing.T
	cmd    *exec.Cmd
	output testkit.Log
	exited chan error
}

func startProcess(t *testing.T, args ...string) *process {
	p := &process{t: t, exited: make(chan error, 1)}
	p.cmd = exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
	p.cmd.Env = append(os.Environ(), "IDEM_TEST_SERVE="+strings.Join(args, " "))
	p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
	require.NoError(t, p.cmd.Start())
	go func() { p.exited <- p.cmd.Wait() }()
	return p
}

// await waits for a condition, and fails the test at once if the process exits.
func (p *process) await(what string, holds func() bool) {
	testkit.Eventually(p.t, what, func() bool {
		select {
		case err := <-p.exited:
			p.t.Fatalf("the process has exited (%v):\n%s", err, &p.output)
		default:
		}
		return holds()
	})
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // if the process has exited by itself, the next line says so
	require.ErrorContains(p.t, <-p.exited, "killed", "its output:\n%s", &p.output)
}
