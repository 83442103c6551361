//go:build slow && unix

package outbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	soakPerFailover = time.Minute // of IDEM_SOAK
	ordersPerSecond = 300
	maxUnhandled    = 100
	outage          = 2 * time.Second
	// A sequence is logged 32 numbers ahead, so a replica must miss more than that to reuse one.
	missedCommits = 100
)

// Two replicas of a service run through all failovers, without a restart.
func TestSoakFailover(t *testing.T) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	failovers := max(int(length/soakPerFailover), 2)
	s := &shop{cluster: newCluster(t), orders: newQueue(t), billed: newQueue(t), pause: make(chan chan struct{})}
	_, err = s.primary.Load().conn.Exec(t.Context(), "CREATE TABLE bills (order_id text, event_id text)")
	require.NoError(t, err)
	s.startService()
	s.startService()

	orders := 0
	for round := range failovers {
		s.addReplica()
		stopOrders := s.startOrders(orders)
		s.awaitCommits(missedCommits)
		if round%2 == 0 {
			s.failOverDuringPublish()
		} else {
			s.crashPrimary()
			time.Sleep(outage)
			s.promoteReplica()
		}
		s.awaitCommits(missedCommits)
		orders = stopOrders()
	}

	// Each order comes again. Those that a failover has lost run now, and the others must not.
	testkit.Eventually(t, "the orders are handled", func() bool { return int(s.settled.Load()) >= orders })
	for order := range orders {
		testkit.Eventually(t, "the duplicates move", func() bool { return int(s.settled.Load()) >= orders+order-maxUnhandled })
		s.orders.send(order, "")
	}
	testkit.Eventually(t, "the duplicates are handled", func() bool { return int(s.settled.Load()) >= 2*orders })
	survivor := s.primary.Load()
	testkit.Eventually(t, "the outbox is empty", func() bool { return survivor.number("SELECT count(*) FROM idem_outbox") == 0 })
	events := s.readEvents()
	assert.Zero(t, survivor.number("SELECT count(*) FROM (SELECT event_id FROM bills EXCEPT SELECT unnest($1::text[])) e", events), "never published")
	assert.Zero(t, survivor.number("SELECT count(*) - count(DISTINCT order_id) FROM bills"), "applied twice")
	assert.Equal(t, orders, survivor.number("SELECT count(DISTINCT order_id) FROM bills"), "applied")
	assert.Zero(t, s.orders.deadLetters(), "rejected")
	lost := survivor.number("SELECT count(*) FROM (SELECT unnest($1::text[]) EXCEPT SELECT event_id FROM bills) e", events)
	assert.Positive(t, lost, "no replica has lagged")
	t.Logf("%d failovers, %d orders, %d events; the replicas had missed the commits of %d", failovers, orders, len(events), lost)
}

// shop is a service between two queues, on a cluster.
type shop struct {
	*cluster
	orders, billed *queue
	settled        atomic.Int64       // orders
	pause          chan chan struct{} // the next Publish returns when the channel is closed
}

func (s *shop) startService() {
	t, pool, quiet := s.t, s.openPool(workers), slog.New(slog.DiscardHandler)
	store, outbox := pgstore.New(pool, pgstore.WithLogger(quiet)), pgstore.NewOutbox(s.openPool(4), "billing")
	require.NoError(t, store.Migrate(t.Context()))
	require.NoError(t, outbox.Migrate(t.Context()))

	handle := idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", func(ctx context.Context, d *idemamqp.Delivery) error {
		tx, _ := pgstore.Tx(ctx, pool)
		event := idemoutbox.Message{ID: rand.Text(), Topic: s.billed.name, Key: d.Header("customer")}
		if _, err := tx.Exec(ctx, "INSERT INTO bills VALUES ($1, $2)", d.Msg().MessageId, event.ID); err != nil {
			return err
		}
		return outbox.Enqueue(ctx, tx, event)
	})
	receiver := &idemamqp.Receiver{Handle: handle, MaxAttempts: 1, Logger: quiet, Observe: func(_ context.Context, e idem.Event) {
		assert.NotEqual(t, idem.Rejected, e.Result, "a good order: %v", e.Err)
		if e.Result == idem.Handled || e.Result == idem.Skipped {
			s.settled.Add(1)
		}
	}}
	background(t, func(ctx context.Context) error {
		return idemamqp.Run(ctx, dial, s.orders.name, receiver, workers, idemamqp.WithDeclare())
	})

	publisher := idemamqp.NewPublisher(dial, "")
	t.Cleanup(func() { _ = publisher.Close() })
	relay := &idemoutbox.Relay{Store: outbox, Publisher: s.pausing(publisher), Timeout: time.Minute, Logger: quiet}
	background(t, relay.Run)
}

func (s *shop) pausing(publisher idemoutbox.Publisher) idemoutbox.PublisherFunc {
	return func(ctx context.Context, msgs []idemoutbox.Message) []error {
		errs := publisher.Publish(ctx, msgs)
		select {
		case resume := <-s.pause:
			<-resume
		default:
		}
		return errs
	}
}

// failOverDuringPublish is the worst case: the relay holds rows that the replica has missed, and
// deletes them when the replica has given their seqs to other messages.
func (s *shop) failOverDuringPublish() {
	const lastSeq = "SELECT last_value FROM idem_outbox_seq_seq"
	old := s.primary.Load()
	s.wire.Freeze()
	missed := old.number(lastSeq) + missedCommits
	testkit.Eventually(s.t, "the relay is ahead of the replica", func() bool {
		return old.number(lastSeq) > missed && old.number("SELECT count(*) FROM idem_outbox WHERE seq <= $1", missed) == 0
	})
	resume := make(chan struct{})
	defer close(resume)
	s.pause <- resume
	reached := old.number(lastSeq)
	s.crashPrimary()
	s.promoteReplica()
	testkit.Eventually(s.t, "the seqs are reused", func() bool { return s.replica.number(lastSeq) > reached+2*workers })
}

// startOrders sends more orders, but no faster than they are handled. stop returns the new total.
func (s *shop) startOrders(sent int) (stop func() int) {
	ctx, cancel := context.WithCancel(s.t.Context())
	total := make(chan int)
	go func() {
		for tick := time.Tick(time.Second / ordersPerSecond); ctx.Err() == nil; <-tick {
			if sent < int(s.settled.Load())+maxUnhandled {
				s.orders.send(sent, "")
				sent++
			}
		}
		total <- sent
	}()
	stop = sync.OnceValue(func() int {
		cancel()
		return <-total
	})
	s.t.Cleanup(func() { stop() })
	return stop
}

func (s *shop) awaitCommits(n int64) {
	goal := s.settled.Load() + n
	testkit.Eventually(s.t, "the service commits", func() bool { return s.settled.Load() >= goal })
}

// readEvents returns the ids of all messages that the broker has confirmed.
func (s *shop) readEvents() (ids []string) {
	s.billed.send(0, "end")
	deliveries, err := s.billed.channel.Consume(s.billed.name, "", true, false, false, false, nil)
	require.NoError(s.t, err)
	for d := range deliveries {
		if string(d.Body) == "end" {
			break
		}
		ids = append(ids, d.MessageId)
	}
	return ids
}
