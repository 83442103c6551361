package outbox

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const workers = 8

// biller names no driver, so it can be tested without a server.
type biller struct {
	save   func(ctx context.Context, order []byte) error
	events idemoutbox.Enqueuer
	topic  string
}

// handle writes a bill and its event, both in the transaction of ctx.
func (b biller) handle(ctx context.Context, d *idemamqp.Delivery) error {
	if err := b.save(ctx, d.Msg().Body); err != nil {
		return err
	}
	event := idemoutbox.Message{ID: eventID(ctx, "billed"), Topic: b.topic, Key: customer(d), Body: d.Msg().Body}
	return b.events.Enqueue(ctx, event)
}

// eventID returns an id that stays the same if the message is replayed after a restore, so that
// the next service skips the repeated event. Each event of a message needs its own name.
// If tenants can use the same message ids, put the tenant into the name.
func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}

func customer(d *idemamqp.Delivery) string { return d.Header("customer") }

// fingerprint has what makes an order the same order. Leave out fields that a resend changes.
func fingerprint(d *idemamqp.Delivery) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, []byte(customer(d)), d.Msg().Body)
}

// serve bills the orders of one queue, and announces each bill in another, until ctx ends.
func serve(ctx context.Context, databaseURL, amqpURL, orders, billed string) error {
	pool, err := openPool(ctx, databaseURL, workers) // each handler holds a connection
	if err != nil {
		return err
	}
	defer pool.Close()
	relayPool, err := openPool(ctx, databaseURL, 4) // so that the relay never waits for a handler
	if err != nil {
		return err
	}
	defer relayPool.Close()
	store, outbox := pgstore.New(pool), pgstore.NewOutbox(relayPool, "billing")
	if err := errors.Join(store.Migrate(ctx), outbox.Migrate(ctx)); err != nil {
		return err
	}

	save := func(ctx context.Context, order []byte) error { return writeBill(ctx, pgstore.DB(ctx, pool), order) }
	billing := biller{save: save, events: outbox.Enqueuer(pool), topic: billed}
	handle := idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", billing.handle, idemstore.WithInboxFingerprint(fingerprint))
	receiver := &idemamqp.Receiver{Handle: handle, Group: customer, MaxAttempts: 5, Timeout: 10 * time.Second, Drain: 15 * time.Second}

	dial := func() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }
	publisher := idemamqp.NewPublisher(dial, "")
	defer publisher.Close()
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}

	// The relay stops last, so that it publishes the events of the last handlers.
	relayCtx, stopRelay := context.WithCancel(context.WithoutCancel(ctx))
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return relay.Run(relayCtx) })
	group.Go(func() error {
		defer stopRelay()
		return idemamqp.Run(ctx, dial, orders, receiver, workers, idemamqp.WithDeclare())
	})
	return group.Wait()
}

func openPool(ctx context.Context, url string, size int32) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	config.MaxConns = size
	return pgxpool.NewWithConfig(ctx, config)
}

// writeBill keeps the connection of an endless order until its context ends.
func writeBill(ctx context.Context, tx pgstore.DBTX, order []byte) error {
	if string(order) == "endless" {
		<-ctx.Done()
		return ctx.Err()
	}
	_, err := tx.Exec(ctx, "INSERT INTO bills VALUES ($1::text::int)", string(order))
	return err
}

// newBillingDatabase returns the URL of a database with the table of writeBill, and a pool on it.
func newBillingDatabase(t *testing.T) (string, *pgxpool.Pool) {
	databaseURL := testkit.PostgresDatabase(t)
	pool, err := openPool(t.Context(), databaseURL, 2)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), "CREATE TABLE bills (cents int)")
	require.NoError(t, err)
	return databaseURL, pool
}

// billedOrders returns what writeBill has committed, in ascending order.
func billedOrders(t *testing.T, db pgstore.DBTX) (orders []string) {
	require.NoError(t, db.QueryRow(t.Context(), "SELECT array_agg(cents::text ORDER BY cents) FROM bills").Scan(&orders))
	return orders
}

// numbers returns the bodies of the first n orders.
func numbers(n int) (orders []string) {
	for i := range n {
		orders = append(orders, strconv.Itoa(i))
	}
	return orders
}

func count(t *testing.T, db pgstore.DBTX, query string, args ...any) (n int) {
	require.NoError(t, db.QueryRow(t.Context(), query, args...).Scan(&n))
	return n
}

// It waits for five timeouts of ten seconds. The provider of this service is its database.
func TestTheManualsWiringOnABadDay(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	const (
		backlog   = 300
		customers = 30
		outage    = 5 * time.Second // five attempts take 1.5 seconds
	)
	databaseURL, pool := newBillingDatabase(t)
	network, proxiedURL := testproxy.ForURL(t, databaseURL)
	orders, billed := newQueue(t), newQueue(t)
	sendTwice := func(from, to int) {
		for order := from; order < to; order++ {
			orders.sendFor(strconv.Itoa(order%customers), order, strconv.Itoa(order))
			orders.sendFor(strconv.Itoa(order%customers), order, strconv.Itoa(order))
		}
	}
	orders.sendFor("0", -1, "endless") // which holds up the orders of its customer
	sendTwice(0, backlog/2)

	background(t, func(ctx context.Context) error { return serve(ctx, proxiedURL, amqpURL, orders.name, billed.name) })
	testkit.Eventually(t, "the service is at work", func() bool { return billed.ready() > 0 })
	network.Refuse()
	sendTwice(backlog/2, backlog-customers)
	time.Sleep(outage)
	network.Restore()
	orders.sendFor("1", -2, "not a number")
	sendTwice(backlog-customers, backlog)

	require.Eventually(t, func() bool { return orders.deadLetters() >= 2 }, 3*testkit.Patience, 250*time.Millisecond)
	require.ElementsMatch(t, []string{"endless", "not a number"}, orders.takeDeadLetters())
	require.ElementsMatch(t, numbers(backlog), billed.receive(backlog))
	require.Equal(t, numbers(backlog), billedOrders(t, pool))
}

// It runs beside no other test, since serve takes twelve connections.
func TestTheManualsWiring(t *testing.T) {
	databaseURL, pool := newBillingDatabase(t)
	ctx, orders, billed := t.Context(), newQueue(t), newQueue(t)
	running, stop := context.WithCancel(ctx)
	var service errgroup.Group
	service.Go(func() error { return serve(running, databaseURL, amqpURL, orders.name, billed.name) })
	defer func() { stop(); _ = service.Wait() }()

	const good = 20
	for i := range 2 * good {
		orders.sendFor("0", i/2, strconv.Itoa(i/2))
	}
	orders.sendFor("0", good, "not a number")
	orders.sendFor("0", 0, "70") // another order with a used id
	require.Equal(t, numbers(good), billed.receive(good), "a customer's events keep their order")
	testkit.Eventually(t, "two dead letters", func() bool { return orders.deadLetters() > 1 })
	require.ElementsMatch(t, []string{"not a number", "70"}, orders.takeDeadLetters())
	require.Equal(t, numbers(good), billedOrders(t, pool))

	blocker, err := pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = blocker.Rollback(ctx) }()
	_, err = blocker.Exec(ctx, "LOCK TABLE bills")
	require.NoError(t, err)
	for i := range workers {
		orders.sendFor(strconv.Itoa(i), 100+i, "500")
	}
	testkit.Eventually(t, "all workers wait for the table", func() bool {
		return count(t, pool, `SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database
			WHERE datname = current_database() AND relation = 'bills'::regclass AND NOT granted`) >= workers
	})
	require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		return pgstore.NewOutbox(pool, "billing").Enqueue(ctx, tx, idemoutbox.Message{Topic: billed.name, Body: []byte("news")})
	}))
	require.Equal(t, []string{"news"}, billed.receive(1), "the relay publishes while all workers are busy")

	stop()
	require.NoError(t, blocker.Rollback(ctx))
	require.NoError(t, service.Wait())
	require.Len(t, billedOrders(t, pool), good+workers)
	require.Zero(t, count(t, pool, "SELECT count(*) FROM idem_outbox"), "the events of the last handlers are published")
}

// billAndRelay enqueues one event in a transaction of its own, and then publishes until ctx ends.
func billAndRelay(ctx context.Context, pool, relayPool *pgxpool.Pool, topic string) error {
	outbox := pgstore.NewOutbox(relayPool, "billing")
	if err := outbox.Migrate(ctx); err != nil {
		return err
	}
	err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `INSERT INTO bills (cents) VALUES (500)`); err != nil {
			return err
		}
		return outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: topic, Body: []byte(`{"cents": 500}`)})
	})
	if err != nil {
		return err
	}
	publisher := idemamqp.NewPublisher(dial, "") // on the default exchange, a topic is a queue's name
	defer publisher.Close()
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}
	return relay.Run(ctx) // until ctx ends
}

func TestTheManualsPlainOutbox(t *testing.T) {
	t.Parallel()
	_, pool := newBillingDatabase(t)
	billed := newQueue(t)
	background(t, func(ctx context.Context) error { return billAndRelay(ctx, pool, pool, billed.name) })
	require.Equal(t, []string{`{"cents": 500}`}, billed.receive(1))
	require.Equal(t, []string{"500"}, billedOrders(t, pool))
}

func consumeAll(ctx context.Context, store *pgstore.Store, handlers map[string]func(context.Context, *idemamqp.Delivery) error) error {
	group, ctx := errgroup.WithContext(ctx) // if one Run fails, the others stop
	for queue, handle := range handlers {
		receiver := &idemamqp.Receiver{
			Handle:      idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", handle),
			MaxAttempts: 10,
			Timeout:     10 * time.Second,
			Drain:       15 * time.Second,
		}
		group.Go(func() error { return idemamqp.Run(ctx, dial, queue, receiver, 8, idemamqp.WithDeclare()) })
	}
	return group.Wait()
}

func TestTheManualsTwoQueuesWithTablesInAnotherSchema(t *testing.T) {
	t.Parallel()
	_, pool := newBillingDatabase(t)
	relayPool := pool
	store := pgstore.New(pool, pgstore.WithSchema("idem"))
	outbox := pgstore.New(relayPool, pgstore.WithSchema("idem")).Outbox("billing")
	require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))

	save := func(ctx context.Context, order []byte) error { return writeBill(ctx, pgstore.DB(ctx, pool), order) }
	handlers := map[string]func(context.Context, *idemamqp.Delivery) error{}
	for _, body := range numbers(2) {
		q := newQueue(t)
		q.send(7, body) // the same id in both queues
		handlers[q.name] = biller{save: save, events: outbox.Enqueuer(pool), topic: "billed"}.handle
	}
	background(t, func(ctx context.Context) error { return consumeAll(ctx, store, handlers) })
	testkit.Eventually(t, "two claims", func() bool { return count(t, pool, "SELECT count(*) FROM idem.idem_claims") == 2 })
	require.Equal(t, numbers(2), billedOrders(t, pool))
	require.Equal(t, 2, count(t, pool, "SELECT count(DISTINCT id) FROM idem.idem_outbox"))
}
