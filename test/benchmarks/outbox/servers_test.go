// Package outbox measures the relay from PostgreSQL to RabbitMQ. Run it with -benchtime 1x.
package outbox

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

var (
	amqpURL = testkit.RabbitMQ.URL()
	body    = []byte(strings.Repeat("x", 256))
)

func dial() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }

// scaled returns n, or a token amount with -short.
func scaled(n int) int {
	if testing.Short() {
		return max(n/5000, 1)
	}
	return n
}

// system is a schema with an outbox, and a durable classic queue, all of the same name.
type system struct {
	b       *testing.B
	name    string
	pool    *pgxpool.Pool
	store   *pgstore.Store
	outbox  *pgstore.Outbox
	relayed idemoutbox.Store // the outbox as the relay gets it
	channel *amqp.Channel

	statements statementCounter
}

// statementCounter counts round trips to the database: pgx needs one for a prepared statement.
type statementCounter struct{ atomic.Int64 }

func (c *statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.Add(1)
	return ctx
}

func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func newSystem(b *testing.B) *system {
	schema, dsn := testkit.PostgresSchema(b)
	s := &system{b: b, name: schema}
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(b, err)
	config.ConnConfig.Tracer = &s.statements
	s.pool, err = pgxpool.NewWithConfig(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(s.pool.Close)
	s.store = pgstore.New(s.pool, pgstore.WithSchema(s.name))
	s.outbox = s.store.Outbox(s.name)
	s.relayed = s.outbox
	require.NoError(b, s.outbox.Migrate(b.Context()))

	conn, err := dial()
	testkit.RabbitMQ.Require(b, err)
	b.Cleanup(func() { _ = conn.Close() })
	s.channel, err = conn.Channel()
	require.NoError(b, err)
	_, err = s.channel.QueueDeclare(s.name, true, false, false, false, nil)
	require.NoError(b, err)
	b.Cleanup(func() { _, _ = s.channel.QueueDelete(s.name, false, false, false) })
	return s
}

func (s *system) exec(sql string) {
	_, err := s.pool.Exec(s.b.Context(), sql)
	require.NoError(s.b, err)
}

// purge empties the queue, at which at least want messages must have arrived.
func (s *system) purge(want int) {
	got, err := s.channel.QueuePurge(s.name, false)
	require.NoError(s.b, err)
	require.GreaterOrEqual(s.b, got, want)
}
