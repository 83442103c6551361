package idemotel_test

import (
	"cmp"
	"context"
	"net/textproto"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"go.opentelemetry.io/otel"
)

// Delivery stands for the delivery of your adapter.
type Delivery interface {
	idem.Delivery
	idem.HeaderGetter
}

// traceOf returns a message's tracing headers, such as traceparent and baggage.
func traceOf(d Delivery) map[string]string {
	headers := map[string]string{}
	for _, name := range otel.GetTextMapPropagator().Fields() {
		// Most brokers tell traceparent, Traceparent and TRACEPARENT apart, and Trace accepts all three.
		value := cmp.Or(d.Header(name), d.Header(textproto.CanonicalMIMEHeaderKey(name)), d.Header(strings.ToUpper(name)))
		if value != "" {
			headers[name] = value
		}
	}
	return headers
}

func newShipping(store *idemtest.DB) *idem.Receiver[Delivery] {
	outbox := store.Outbox("events").Enqueuer() // without WithHeaders(idemotel.TraceHeaders)
	shipAll := func(ctx context.Context, batch []Delivery) error {
		events := make([]idemoutbox.Message, len(batch))
		for i, d := range batch {
			events[i] = idemoutbox.Message{Topic: "shipped", Key: d.Header("order"), Headers: traceOf(d)}
		}
		return outbox.Enqueue(ctx, events...)
	}
	return &idem.Receiver[Delivery]{Handle: idemotel.Trace(idemstore.BatchInbox(store, "shipping", shipAll, idem.BatchOptions{}))}
}

// The handler of a batch doesn't use TraceHeaders. It gives each event the trace of its own message.
func ExampleTraceHeaders_batch() {
	receiver := newShipping(idemtest.NewDB()) // in a service, use pgstore or sqlstore
	_ = receiver                              // for the adapter's Run
}
