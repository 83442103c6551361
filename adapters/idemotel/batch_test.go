//go:build go1.25

package idemotel_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestEachEventOfABatchIsInTheTraceOfItsOwnOrder(t *testing.T) {
	otel.SetTracerProvider(sdktrace.NewTracerProvider())
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))
	synctest.Test(t, func(t *testing.T) {
		db := idemtest.NewDB()
		ofEndpoints := db.Outbox("events", idemoutbox.WithHeaders(idemotel.TraceHeaders))
		receiver, orders := newShipping(db), map[string]*delivery{}
		var receiving sync.WaitGroup
		for n := range 300 {
			id := fmt.Sprint("order-", n)
			d := &delivery{id: id, traceparent: fmt.Sprintf("00-%032x-00f067aa0ba902b7-01", n+1), headers: map[string]string{"order": id}}
			if n%10 != 5 { // an order without baggage must not inherit any
				d.headers["baggage"] = fmt.Sprint("customer=", n)
			}
			orders[id] = d
			receiving.Go(func() { assert.NoError(t, receiver.Receive(t.Context(), d)) })
		}
		receiving.Wait()

		require.Len(t, ofEndpoints.Messages(), 300)
		for _, event := range ofEndpoints.Messages() {
			require.Equal(t, orders[event.Key].traceparent, event.Headers["traceparent"])
			require.Equal(t, orders[event.Key].headers["baggage"], event.Headers["baggage"])
		}
	})
}

func TestTraceOfReadsEachSpellingThatTraceAccepts(t *testing.T) {
	otel.SetTextMapPropagator(propagation.TraceContext{})
	for _, name := range []string{"traceparent", "Traceparent", "TRACEPARENT"} {
		assert.Equal(t, map[string]string{"traceparent": "00-1-2-01"}, traceOf(&delivery{headers: map[string]string{name: "00-1-2-01"}}), name)
	}
}
