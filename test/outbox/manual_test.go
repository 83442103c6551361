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
	return b.events.Enqueue(ctx, idemoutbox.Message{Topic: b.topic, Key: customer(d), Body: d.Msg().Body})
}

func customer(d *idemamqp.Delivery) string { return d.Header("customer") }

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
	handle := idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", billing.handle)
	receiver := &idemamqp.Receiver{Handle: handle, Group: customer, MaxAttempts: 5, Timeout: 10 * time.Second, Drain: 15 * time.Second}

	dial := func() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }
	publisher := idemamqp.NewPublisher(dial, "")
	defer publisher.Close()
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher}

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return relay.Run(ctx) })
	group.Go(func() error { return idemamqp.Run(ctx, dial, orders, receiver, workers, idemamqp.WithDeclare()) })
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

// A slow order signals slowBegun, and keeps its connection until it receives from slowMayEnd.
// An endless order keeps it until its context ends.
var slowBegun, slowMayEnd = make(chan struct{}, workers), make(chan struct{})

func writeBill(ctx context.Context, tx pgstore.DBTX, order []byte) error {
	switch string(order) {
	case "slow":
		slowBegun <- struct{}{}
		<-slowMayEnd
		return nil
	case "endless":
		<-ctx.Done()
		return ctx.Err()
	}
	_, err := tx.Exec(ctx, "INSERT INTO bills VALUES ($1::text::int)", string(order))
	return err
}

// newBillingDatabase returns the URL of a database with the table of writeBill, and a pool on it.
func newBillingDatabase(t *testing.T) (string, *pgxpool.Pool) {
	databaseURL := newDatabase(t)
	pool, err := openPool(t.Context(), databaseURL, 2)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), "CREATE TABLE bills (cents int)")
	require.NoError(t, err)
	return databaseURL, pool
}

// It waits for five timeouts of ten seconds. The provider of this service is its database.
func TestTheManualsWiringOnABadDay(t *testing.T) {
	t.Parallel()
	const (
		backlog   = 300
		customers = 30
		outage    = 5 * time.Second // five attempts take 1.5 seconds
	)
	databaseURL, pool := newBillingDatabase(t)
	network, proxiedURL := testproxy.ForURL(t, databaseURL)
	orders, billed := newQueue(t), newQueue(t)
	var want []int
	sendTwice := func(from, to int) {
		for order := from; order < to; order++ {
			orders.sendFor(strconv.Itoa(order%customers), order, strconv.Itoa(order))
			orders.sendFor(strconv.Itoa(order%customers), order, strconv.Itoa(order))
			want = append(want, order)
		}
	}
	orders.sendFor("0", -1, "endless") // which holds up the orders of its customer
	sendTwice(0, backlog/2)

	background(t, func(ctx context.Context) error { return serve(ctx, proxiedURL, amqpURL, orders.name, billed.name) })
	await(t, "the service is at work", func() bool { return billed.ready() > 0 })
	network.Refuse()
	sendTwice(backlog/2, backlog-customers)
	time.Sleep(outage)
	network.Restore()
	orders.sendFor("1", -2, "not a number")
	sendTwice(backlog-customers, backlog)

	announced := map[string]bool{} // the outage may have made the relay repeat an event
	await(t, "each good order is announced, and the others are dead letters", func() bool {
		for _, event := range billed.take(billed.name) {
			announced[event] = true
		}
		dead := orders.deadLetters()
		return dead > 2 || dead == 2 && len(announced) >= backlog
	})
	require.ElementsMatch(t, []string{"endless", "not a number"}, orders.take(orders.name+".dead"))
	require.Len(t, announced, backlog)
	var bills []int
	require.NoError(t, pool.QueryRow(t.Context(), "SELECT array_agg(cents ORDER BY cents) FROM bills").Scan(&bills))
	require.Equal(t, want, bills)
}

func TestTheManualsWiring(t *testing.T) {
	t.Parallel()
	databaseURL, pool := newBillingDatabase(t)
	ctx, orders, billed := t.Context(), newQueue(t), newQueue(t)
	background(t, func(ctx context.Context) error { return serve(ctx, databaseURL, amqpURL, orders.name, billed.name) })

	for i := range 40 {
		orders.send(i/2, "500")
	}
	orders.send(20, "not a number")
	await(t, "each order is billed once, or dead-lettered", func() bool { return billed.ready() == 20 && orders.deadLetters() == 1 })

	for i := range workers {
		orders.sendFor(strconv.Itoa(i), 100+i, "slow")
		<-slowBegun
		t.Cleanup(func() { slowMayEnd <- struct{}{} })
	}
	require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		return pgstore.NewOutbox(pool, "billing").Enqueue(ctx, tx, idemoutbox.Message{Topic: billed.name})
	}))
	await(t, "the relay publishes while all workers are busy", func() bool { return billed.ready() == 21 })
}

func TestTheManualsWiringKeepsACustomersOrder(t *testing.T) {
	t.Parallel()
	databaseURL, _ := newBillingDatabase(t)
	orders, billed := newQueue(t), newQueue(t)
	background(t, func(ctx context.Context) error { return serve(ctx, databaseURL, amqpURL, orders.name, billed.name) })

	const count = 40
	for i := range count {
		orders.sendFor("c1", i, strconv.Itoa(i))
	}
	await(t, "each order is billed", func() bool { return billed.ready() >= count })
	for i := range count {
		event, _, err := billed.channel.Get(billed.name, true)
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(i), string(event.Body))
	}
}
