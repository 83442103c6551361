package kafkatest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const brokerVariable, databaseVariable = "KAFKATEST_BROKER", "KAFKATEST_DATABASE"

// TestKills sends 600 orders, each tenth twice, through 15 kills and an outage of the database.
func TestKills(t *testing.T, serve Serve) {
	testkit.Slow(t)
	if broker := os.Getenv(brokerVariable); broker != "" { // this process is the service
		t.Fatal(serve(t.Context(), broker, os.Getenv(databaseVariable)))
	}
	const orders, kills = 600, 15
	w := newWorld(t, privateBroker(t), 3)
	var records []*kgo.Record
	for i := range orders {
		r := order(fmt.Sprint("order ", i), fmt.Sprint("account ", i), 1)
		if records = append(records, r); i%10 == 0 {
			records = append(records, new(*r))
		}
	}
	w.produce(records...)
	proxy, databaseURL := testproxy.ForURL(t, w.databaseURL)
	proxy.SetLatency(5 * time.Millisecond) // so that orders are left for each kill
	progress := func(n int) {
		target := min(w.owed()+n, orders)
		testkit.Eventually(t, "orders are to be billed", func() bool { return w.owed() >= target })
	}
	for i := range kills {
		kill := w.startProcess(databaseURL)
		progress(20)
		if i == kills/2 {
			proxy.Refuse()
			time.Sleep(6 * time.Second)
			proxy.Restore()
			progress(1)
		}
		require.ErrorContains(t, kill(), "killed", "the process has exited by itself")
		w.expireSessions()
	}
	t.Logf("%d orders were billed before the last kill", w.owed())
	w.startProcess(databaseURL)
	testkit.Eventually(t, "all is to be committed", func() bool { return w.committed() == int64(len(records)) })

	require.Equal(t, orders, w.number("SELECT count(*) FROM accounts"), "lost")
	require.Equal(t, orders, w.owed(), "doubled")
	require.Empty(t, w.read("orders.dead"), "rejected")
	events, announced := w.events(), make(map[string]bool)
	for _, event := range events {
		announced[event.Account] = true
	}
	require.Len(t, announced, orders, "lost events")
	require.Len(t, events, orders, "doubled events")
}

func (w *world) startProcess(databaseURL string) (kill func() error) {
	return testkit.Start(w.t, func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+w.t.Name()+"$", "-test.timeout=5m")
		cmd.Env = append(os.Environ(), brokerVariable+"="+w.broker, databaseVariable+"="+databaseURL)
		cmd.Stdout, cmd.Stderr = w.t.Output(), w.t.Output()
		return cmd.Run()
	})
}

// expireSessions saves the wait for the timeouts of a killed member and its relay.
func (w *world) expireSessions() {
	leave := &kmsg.LeaveGroupRequest{Group: "billing"}
	for _, m := range w.group().Members {
		leave.Members = append(leave.Members, kmsg.LeaveGroupRequestMember{MemberID: m.MemberID})
	}
	_, err := leave.RequestWith(w.t.Context(), w.client)
	require.NoError(w.t, err)
	_, err = w.db.ExecContext(w.t.Context(), "DELETE FROM idem_outbox_leases")
	require.NoError(w.t, err)
}
