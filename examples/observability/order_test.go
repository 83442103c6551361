package main

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// These tests follow "What happened to this order?" in docs/runbook.md.

func TestAnOrderLeadsToItsClaimAndItsDuplicate(t *testing.T) {
	p := startPipeline(t)
	event := idemoutbox.Message{ID: "twice", Topic: p.queue, Body: []byte("a free slot")}
	p.order("17", event, event)

	runs := p.awaitRuns("17", 2)
	require.Empty(t, valueOf(runs[0], "idem.result"))
	require.Equal(t, "skipped", valueOf(runs[1], "idem.result"))
	p.awaitLine(runs[1], "duplicate skipped")
	require.True(t, p.hasClaim(runs[1]))
}

func TestAnOrderLeadsToItsFailedCommit(t *testing.T) {
	p := startPipeline(t)
	p.order("17", idemoutbox.Message{Topic: p.queue, Body: []byte("taken")})

	runs := p.awaitRuns("17", 2)
	for _, run := range runs {
		require.Equal(t, codes.Error, run.Status.Code)
		require.Contains(t, run.Status.Description, "shipments_slot_key")
	}
	p.awaitLine(runs[1], "message rejected")
	require.False(t, p.hasClaim(runs[1]))
}

func TestAnOrderLeadsToItsParkedEvent(t *testing.T) {
	p := startPipeline(t)
	p.order("17", idemoutbox.Message{ID: "refused", Topic: p.queue, Headers: map[string]string{strings.Repeat("x", 256): "1"}})

	p.log.Await(t, "a message is parked", p.traceOf("17"), "id=refused")
}

// pipeline is an outbox whose events reach an inbox through RabbitMQ.
type pipeline struct {
	*testing.T
	queue  string
	pool   *pgxpool.Pool
	store  *pgstore.Store
	outbox *pgstore.Outbox
	spans  *tracetest.InMemoryExporter
	log    testkit.Log
}

func startPipeline(t *testing.T) *pipeline {
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), `CREATE TABLE shipments (slot text UNIQUE INITIALLY DEFERRED); INSERT INTO shipments VALUES ('taken')`)
	require.NoError(t, err)

	p := &pipeline{T: t, queue: testkit.Name(), pool: pool, store: pgstore.New(pool, pgstore.WithSchema(schema)), spans: tracetest.NewInMemoryExporter()}
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(p.spans)))
	otel.SetTextMapPropagator(propagation.TraceContext{})
	p.outbox = p.store.Outbox("events", idemoutbox.WithHeaders(idemotel.TraceHeaders))
	require.NoError(t, p.store.Migrate(t.Context()))
	require.NoError(t, p.outbox.Migrate(t.Context()))

	dial := func() (*amqp.Connection, error) { return amqp.Dial(testkit.RabbitMQ.URL()) }
	conn, err := dial()
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare(p.queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = ch.QueueDelete(p.queue, false, false, false) })

	publisher := idemamqp.NewPublisher(dial, "")
	t.Cleanup(func() { _ = publisher.Close() })
	testkit.Start(t, (&idemoutbox.Relay{Store: p.outbox, Publisher: publisher, Logger: p.log.Logger()}).Run)
	receiver := &idemamqp.Receiver{MaxAttempts: 2, Logger: p.log.LoggerAt(slog.LevelDebug)}
	receiver.Handle = idemotel.Trace(idemstore.Inbox(p.store.InTx(pgx.TxOptions{}), "shipping", p.ship))
	testkit.Start(t, func(ctx context.Context) error { return idemamqp.Run(ctx, dial, p.queue, receiver, 1) })
	return p
}

func (p *pipeline) ship(ctx context.Context, d *idemamqp.Delivery) error {
	_, err := pgstore.DB(ctx, p.pool).Exec(ctx, `INSERT INTO shipments VALUES ($1)`, string(d.Msg().Body))
	return err
}

// order does what an endpoint would.
func (p *pipeline) order(number string, events ...idemoutbox.Message) {
	ctx, span := otel.Tracer("shop").Start(p.Context(), "POST /orders")
	defer span.End()
	span.SetAttributes(attribute.String("order.id", number))
	require.NoError(p, pgx.BeginFunc(ctx, p.pool, func(tx pgx.Tx) error { return p.outbox.Enqueue(ctx, tx, events...) }))
}

func (p *pipeline) traceOf(order string) string {
	spans := p.spans.GetSpans()
	i := slices.IndexFunc(spans, func(s tracetest.SpanStub) bool { return valueOf(s, "order.id") == order })
	return spans[i].SpanContext.TraceID().String()
}

// awaitRuns returns the consumer's spans in an order's trace, once there are n of them.
func (p *pipeline) awaitRuns(order string, n int) (runs tracetest.SpanStubs) {
	testkit.Eventually(p, "the consumer's spans", func() bool {
		runs = slices.DeleteFunc(p.spans.GetSpans(), func(s tracetest.SpanStub) bool {
			return s.SpanContext.TraceID().String() != p.traceOf(order) || s.Name != "process "+p.queue
		})
		return len(runs) >= n
	})
	return runs
}

func (p *pipeline) awaitLine(run tracetest.SpanStub, text string) {
	p.log.Await(p, text, "id="+messageOf(run).ID, "queue="+messageOf(run).Destination)
}

// hasClaim looks where "idem claims show" does.
func (p *pipeline) hasClaim(run tracetest.SpanStub) bool {
	_, found, err := p.store.Lookup(p.Context(), idemstore.MessageID("shipping", messageOf(run)))
	require.NoError(p, err)
	return found
}

func messageOf(run tracetest.SpanStub) idem.Identity {
	return idem.IDAt(valueOf(run, "messaging.message.id"), valueOf(run, "messaging.destination.name"))
}

func valueOf(span tracetest.SpanStub, key attribute.Key) string {
	attributes := attribute.NewSet(span.Attributes...)
	value, _ := attributes.Value(key)
	return value.AsString()
}
