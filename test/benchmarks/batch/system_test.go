// Package batch measures BatchInbox from RabbitMQ to PostgreSQL. Run it with -benchtime 3x.
package batch

import (
	"context"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const (
	roundTrip   = 2 * time.Millisecond // added to each, of the database and of the broker
	connections = 16                   // of the pool, for every contender
)

var (
	amqpURL = testkit.RabbitMQ.URL()
	body    = []byte(strings.Repeat("x", 256))
)

// system is a schema with an inbox, an outbox and a table of payments, and a classic queue, all of
// the same name.
type system struct {
	b       *testing.B
	name    string
	pool    *pgxpool.Pool
	store   *pgstore.Store
	outbox  *pgstore.Outbox
	channel *amqp.Channel // without the added latency
	dial    func() (*amqp.Connection, error)
	sent    int
}

func newSystem(b *testing.B) *system {
	s := &system{b: b}
	s.openDatabase()
	s.openBroker()
	return s
}

func (s *system) slowLink(host string, port int) string {
	proxy := testproxy.New(s.b, net.JoinHostPort(host, strconv.Itoa(port)))
	proxy.SetLatency(roundTrip)
	return proxy.Addr()
}

func (s *system) openDatabase() {
	b := s.b
	var dsn string
	s.name, dsn = testkit.PostgresSchema(b)
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(b, err)
	addr := s.slowLink(config.ConnConfig.Host, int(config.ConnConfig.Port))
	config.MaxConns, config.MinConns = connections, connections
	config.ConnConfig.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	s.pool, err = pgxpool.NewWithConfig(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(s.pool.Close)
	s.store = pgstore.New(s.pool, pgstore.WithSchema(s.name))
	s.outbox = s.store.Outbox(s.name)
	require.NoError(b, s.store.Migrate(b.Context()))
	require.NoError(b, s.outbox.Migrate(b.Context()))
	s.exec("CREATE TABLE payments (id text NOT NULL)")
}

func (s *system) openBroker() {
	b := s.b
	uri, err := amqp.ParseURI(amqpURL)
	require.NoError(b, err)
	conn, err := amqp.Dial(amqpURL)
	testkit.RabbitMQ.Require(b, err)
	b.Cleanup(func() { _ = conn.Close() })
	addr := s.slowLink(uri.Host, uri.Port)
	s.dial = func() (*amqp.Connection, error) {
		return amqp.DialConfig(amqpURL, amqp.Config{Dial: func(string, string) (net.Conn, error) {
			return new(net.Dialer).DialContext(b.Context(), "tcp", addr)
		}})
	}
	s.channel, err = conn.Channel()
	require.NoError(b, err)
	require.NoError(b, s.channel.Confirm(false))
	_, err = s.channel.QueueDeclare(s.name, true, false, false, false, nil)
	require.NoError(b, err)
	b.Cleanup(func() { _, _ = s.channel.QueueDelete(s.name, false, false, false) })
}

func (s *system) exec(sql string) {
	_, err := s.pool.Exec(s.b.Context(), sql)
	require.NoError(s.b, err)
}

// fill empties the tables and the queue, and publishes n new messages.
func (s *system) fill(n int) {
	s.exec("TRUNCATE payments, idem_claims, idem_outbox")
	_, err := s.channel.QueuePurge(s.name, false)
	require.NoError(s.b, err)
	for i := range n {
		s.sent++
		confirm, err := s.channel.PublishWithDeferredConfirm("", s.name, false, false, amqp.Publishing{MessageId: strconv.Itoa(s.sent), Body: body})
		require.NoError(s.b, err)
		// The client keeps the memory of its most pending confirms, which would count as the consumer's.
		if i%1000 == 0 || i == n-1 {
			require.True(s.b, confirm.Wait())
		}
	}
}

// expect checks that n messages have each left one row and one event.
func (s *system) expect(n int) {
	var rows, distinct, events int
	require.NoError(s.b, s.pool.QueryRow(s.b.Context(),
		"SELECT count(*), count(DISTINCT id), (SELECT count(*) FROM idem_outbox) FROM payments").Scan(&rows, &distinct, &events))
	require.Equal(s.b, []int{n, n, n}, []int{rows, distinct, events})
}

// record is the work of every contender: one statement for the rows, and one for the events.
func (s *system) record(ctx context.Context, tx pgx.Tx, ids []string) error {
	if _, err := tx.Exec(ctx, "INSERT INTO payments SELECT unnest($1::text[])", ids); err != nil {
		return err
	}
	events := make([]idemoutbox.Message, len(ids))
	for i, id := range ids {
		events[i] = idemoutbox.Message{Topic: "paid", Key: id, Body: body}
	}
	return s.outbox.Enqueue(ctx, tx, events...)
}

// handleBatch is the handler of a BatchInbox.
func (s *system) handleBatch(ctx context.Context, batch []*idemamqp.Delivery) error {
	ids := make([]string, len(batch))
	for i, d := range batch {
		ids[i] = d.Msg().MessageId
	}
	tx, _ := pgstore.Tx(ctx, s.pool)
	return s.record(ctx, tx, ids)
}
