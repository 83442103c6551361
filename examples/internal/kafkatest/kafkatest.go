// Package kafkatest tests the examples for Kafka clients, on PostgreSQL and kfake. If
// IDEM_KAFKA_BROKERS is set, Apache Kafka takes the place of kfake.
package kafkatest

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/examples/internal/billing"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// Serve is an example's service.
type Serve func(ctx context.Context, broker, databaseURL string) error

// TestService tests a service without kills.
func TestService(t *testing.T, serve Serve) {
	t.Parallel()
	broker := privateBroker(t)
	for name, test := range map[string]func(*world, Serve){
		"duplicates and poison": (*world).testPoison,
		"a stop":                (*world).testStop,
		"aborted transactions":  (*world).testAborted,
		"moving to idemkafka":   (*world).testMove,
	} {
		t.Run(name, func(t *testing.T) {
			if broker == "" { // each has a kfake of its own
				t.Parallel()
			}
			test(newWorld(t, broker, 1), serve)
		})
	}
}

func (w *world) testPoison(serve Serve) {
	garbled := order("garbled", "ann", 1)
	garbled.Value = []byte("{")
	w.produce(order("a", "ann", 5), order("a", "ann", 5), order("a", "ann", 70), garbled, order("", "ann", 100),
		order("unstorable", "\x00", 1), order("b", "ann", 2))
	w.start(serve)
	w.awaitOwed(7)
	require.Equal(w.t, []billing.Order{{Account: "ann", Cents: 5}, {Account: "ann", Cents: 2}}, w.events())

	letters := w.read("orders.dead")
	require.Len(w.t, letters, 4)
	for i, cause := range []string{"used before by a different message", "JSON", "no header id", "SQLSTATE 22021"} {
		require.Contains(w.t, headers(letters[i])["idem-error"], cause)
		require.Equal(w.t, fmt.Sprint("orders/0@", i+2), headers(letters[i])["idem-origin"])
	}
	require.Equal(w.t, []string{"garbled", "ann", "{"}, []string{headers(letters[1])["id"], string(letters[1].Key), string(letters[1].Value)})
}

// testStop stops the service while an order waits for a row.
func (w *world) testStop(serve Serve) {
	w.produce(order("a", "ann", 1))
	stop := w.start(serve)
	w.awaitOwed(1)
	tx, err := w.db.BeginTx(w.t.Context(), nil)
	require.NoError(w.t, err)
	var locker int
	require.NoError(w.t, tx.QueryRowContext(w.t.Context(), "SELECT pg_backend_pid() FROM accounts FOR UPDATE").Scan(&locker))
	w.produce(order("b", "ann", 10), order("c", "bob", 100))
	testkit.Eventually(w.t, "the order is to wait", func() bool {
		return w.number("SELECT count(*) FROM pg_stat_activity WHERE $1 = ANY(pg_blocking_pids(pid))", locker) > 0
	})
	stop()
	require.EqualValues(w.t, 1, w.committed())

	require.NoError(w.t, tx.Rollback())
	w.start(serve)
	w.awaitOwed(111)
	require.Len(w.t, w.events(), 3)
	require.Empty(w.t, w.read("orders.dead"))
}

func (w *world) testAborted(serve Serve) {
	producer := w.connect(kgo.TransactionalID("shop"))
	transact := func(end kgo.TransactionEndTry, orders ...*kgo.Record) {
		require.NoError(w.t, producer.BeginTransaction())
		for _, r := range orders {
			require.NoError(w.t, producer.ProduceSync(w.t.Context(), r, new(*r)).FirstErr()) // a batch of two
		}
		require.NoError(w.t, producer.EndTransaction(w.t.Context(), end))
	}
	transact(kgo.TryAbort, order("a", "ann", 100), order("b", "ann", 200))
	transact(kgo.TryCommit, order("a", "ann", 1))
	transact(kgo.TryAbort, order("c", "ann", 400))
	transact(kgo.TryCommit, order("d", "ann", 2), order("e", "ann", 4))
	stop := w.start(serve)
	w.awaitOwed(7)
	stop()
	require.Empty(w.t, w.read("orders.dead"))
}

// world is a cluster with the service's topics, and a schema.
type world struct {
	t           *testing.T
	fake        *kfake.Cluster // nil on Apache Kafka
	broker      string
	client      *kgo.Client
	db          *sql.DB
	schema      string
	databaseURL string
}

func newWorld(t *testing.T, broker string, partitions int32) *world {
	w := newCluster(t, broker, partitions, "orders", "orders.dead", "billed")
	w.schema, w.databaseURL = testkit.PostgresSchema(t)
	var err error
	w.db, err = sql.Open("pgx", w.databaseURL)
	require.NoError(t, err)
	t.Cleanup(func() { _ = w.db.Close() })
	return w
}

func (w *world) connect(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(w.broker), kgo.MetadataMinAge(10*time.Millisecond))...)
	require.NoError(w.t, err)
	w.t.Cleanup(client.Close)
	return client
}

func (w *world) start(serve Serve) (stop func()) {
	result := testkit.Start(w.t, func(ctx context.Context) error { return serve(ctx, w.broker, w.databaseURL) })
	return func() { require.NoError(w.t, result()) }
}

func order(id, account string, cents int) *kgo.Record {
	value, _ := json.Marshal(billing.Order{Account: account, Cents: cents}) // can't fail
	return &kgo.Record{Topic: "orders", Key: []byte(account), Value: value, Headers: []kgo.RecordHeader{{Key: "id", Value: []byte(id)}}}
}

func (w *world) produce(records ...*kgo.Record) {
	require.NoError(w.t, w.client.ProduceSync(w.t.Context(), records...).FirstErr())
}

func (w *world) number(query string, args ...any) (n int) {
	require.NoError(w.t, w.db.QueryRowContext(w.t.Context(), query, args...).Scan(&n))
	return n
}

// owed returns the sum of all accounts.
func (w *world) owed() int {
	if w.number("SELECT count(to_regclass('accounts'))") == 0 {
		return 0
	}
	return w.number("SELECT coalesce(sum(owed), 0) FROM accounts")
}

func (w *world) awaitOwed(cents int) {
	testkit.Eventually(w.t, fmt.Sprint(cents, " cents are to be owed"), func() bool { return w.owed() >= cents })
	require.Equal(w.t, cents, w.owed())
}

// events waits until all events are published, and returns them without the duplicates that their ids show.
func (w *world) events() (orders []billing.Order) {
	testkit.Eventually(w.t, "the outbox is to be empty", func() bool { return w.number("SELECT count(*) FROM idem_outbox") == 0 })
	seen := make(map[string]bool)
	for _, r := range w.read("billed") {
		if id := headers(r)[idemoutbox.IDHeader]; !seen[id] {
			seen[id] = true
			var o billing.Order
			require.NoError(w.t, json.Unmarshal(r.Value, &o))
			orders = append(orders, o)
		}
	}
	return orders
}

func headers(r *kgo.Record) map[string]string {
	all := make(map[string]string)
	for _, h := range r.Headers {
		all[h.Key] = string(h.Value)
	}
	return all
}
