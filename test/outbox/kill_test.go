package outbox

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// The points at which a process is killed.
const (
	beforeCommit = "between the work and the commit"
	beforeAck    = "between the commit and the ack"
	beforeDelete = "between the confirm and the delete"
)

const (
	killOrders = 10
	fatalOrder = 5 // the consumer is killed at this order
)

func TestAKilledConsumerLosesAndDoublesNothing(t *testing.T) {
	testkit.Long(t)
	for point, committed := range map[string]int{beforeCommit: fatalOrder, beforeAck: fatalOrder + 1} {
		t.Run(point, func(t *testing.T) {
			c := newCrash(t)
			for order := range killOrders {
				c.orders.sendFor("0", order, strconv.Itoa(order))
			}
			c.killAt(point)
			require.Equal(t, numbers(committed), billedOrders(t, c.pool))
			testkit.Eventually(t, "the broker has the fatal order back", func() bool { return c.orders.ready() >= killOrders-fatalOrder })

			c.startSuccessor()
			c.requireEachOrderBilledOnce()
		})
	}
}

func TestAKilledRelayLosesAndDoublesNothing(t *testing.T) {
	testkit.Long(t)
	c := newCrash(t)
	var events []idemoutbox.Message
	for _, order := range numbers(killOrders) { // each has its own key, so that they are one batch
		events = append(events, idemoutbox.Message{Topic: c.orders.name, Key: order, Headers: map[string]string{"customer": "0"}, Body: []byte(order)})
	}
	require.NoError(t, pgx.BeginFunc(t.Context(), c.pool, func(tx pgx.Tx) error { return c.outbox.Enqueue(t.Context(), tx, events...) }))
	rows := func() int {
		return count(t, c.pool, "SELECT count(*) FROM idem_outbox WHERE topic = $1", c.orders.name)
	}
	c.killAt(beforeDelete)
	require.Equal(t, killOrders, rows())
	testkit.Eventually(t, "the broker has the events", func() bool { return c.orders.ready() >= killOrders })

	_, err := c.pool.Exec(t.Context(), "UPDATE idem_outbox_leases SET expires_at = now()") // instead of waiting for that
	require.NoError(t, err)
	c.startSuccessor()
	testkit.Eventually(t, "the events are published again", func() bool { return rows() == 0 })
	c.requireEachOrderBilledOnce()
}

// crash is the database and the queues of a service that is killed.
type crash struct {
	t              *testing.T
	databaseURL    string
	pool           *pgxpool.Pool
	outbox         *pgstore.Outbox
	orders, billed *queue
}

func newCrash(t *testing.T) *crash {
	c := &crash{t: t, orders: newQueue(t), billed: newQueue(t)}
	c.databaseURL, c.pool = newBillingDatabase(t)
	c.outbox = pgstore.NewOutbox(c.pool, "billing")
	require.NoError(t, errors.Join(pgstore.New(c.pool).Migrate(t.Context()), c.outbox.Migrate(t.Context())))
	return c
}

// killAt starts a victim, and sends it SIGKILL when it has reached the point.
func (c *crash) killAt(point string) {
	cmd := exec.CommandContext(c.t.Context(), os.Args[0], "victim", point, c.databaseURL, c.orders.name, c.billed.name)
	cmd.Stderr = os.Stderr
	_, err := cmd.StdinPipe()
	require.NoError(c.t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(c.t, err)
	require.NoError(c.t, cmd.Start())
	reached := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(stdout).ReadString('\n') // it is empty if the victim has ended
		reached <- line
	}()
	require.Equal(c.t, point+"\n", testkit.Receive(c.t, "the victim is "+point, reached))
	require.NoError(c.t, cmd.Process.Kill())
	require.EqualError(c.t, cmd.Wait(), "signal: killed")
}

func (c *crash) startSuccessor() {
	background(c.t, func(ctx context.Context) error {
		return serve(ctx, c.databaseURL, amqpURL, c.orders.name, c.billed.name)
	})
}

// requireEachOrderBilledOnce sends one more order. All are of one customer, so its event follows
// the effects of all duplicates.
func (c *crash) requireEachOrderBilledOnce() {
	c.orders.sendFor("0", killOrders, strconv.Itoa(killOrders))
	want := numbers(killOrders + 1)
	require.ElementsMatch(c.t, want, c.billed.receive(len(want)))
	require.Equal(c.t, want, billedOrders(c.t, c.pool))
}

func TestMain(m *testing.M) {
	if len(os.Args) == 6 && os.Args[1] == "victim" {
		v := victim{point: os.Args[2], databaseURL: os.Args[3], orders: os.Args[4], billed: os.Args[5]}
		log.Fatalf("the victim has ended: %v", v.run(context.Background()))
	}
	os.Exit(m.Run())
}

// victim is a process that runs a consumer or a relay up to a point.
type victim struct{ point, databaseURL, orders, billed string }

func (v victim) run(ctx context.Context) error {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		log.Fatal("the test is gone")
	}()
	pool, err := openPool(ctx, v.databaseURL, 2)
	if err != nil {
		return err
	}
	if v.point == beforeDelete {
		return v.relay(ctx, pool)
	}
	return v.consume(ctx, pool)
}

// pass announces the victim's point, and stays there.
func (v victim) pass(point string) {
	if point == v.point {
		fmt.Println(point)
		select {}
	}
}

func (v victim) consume(ctx context.Context, pool *pgxpool.Pool) error {
	type handler = func(context.Context, *idemamqp.Delivery) error
	thenPass := func(point string, handle handler) handler {
		return func(ctx context.Context, d *idemamqp.Delivery) error {
			err := handle(ctx, d)
			if err == nil && d.Msg().MessageId == strconv.Itoa(fatalOrder) {
				v.pass(point)
			}
			return err
		}
	}
	save := func(ctx context.Context, order []byte) error { return writeBill(ctx, pgstore.DB(ctx, pool), order) }
	billing := biller{save: save, events: pgstore.NewOutbox(pool, "billing").Enqueuer(pool), topic: v.billed}
	inbox := idemstore.Inbox(pgstore.New(pool).InTx(pgx.TxOptions{}), "billing", thenPass(beforeCommit, billing.handle))
	return idemamqp.Run(ctx, dial, v.orders, &idemamqp.Receiver{Handle: thenPass(beforeAck, inbox), Group: customer}, workers)
}

func (v victim) relay(ctx context.Context, pool *pgxpool.Pool) error {
	publisher := idemamqp.NewPublisher(dial, "")
	publish := func(ctx context.Context, msgs []idemoutbox.Message) []error {
		errs := publisher.Publish(ctx, msgs)
		if errors.Join(errs...) == nil {
			v.pass(beforeDelete)
		}
		return errs
	}
	// It neither gives up on Publish, nor has a renewal under way when it is killed.
	relay := &idemoutbox.Relay{
		Store: pgstore.NewOutbox(pool, "billing"), Publisher: idemoutbox.PublisherFunc(publish),
		Timeout: time.Hour, Lease: time.Hour,
	}
	return relay.Run(ctx)
}
