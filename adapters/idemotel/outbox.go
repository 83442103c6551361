package idemotel

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
)

const outboxNameKey = "idem.outbox.name"

// statsTimeout keeps a database that hangs from using up a scrape, which has 10 seconds by default.
const statsTimeout = 2 * time.Second

// outboxReading is the result of one query.
type outboxReading struct {
	idemoutbox.Stats
	ok bool
}

// WatchOutbox reports an outbox's backlog, its parked messages and the age of its oldest message,
// until ctx ends. It doesn't block. The outbox's name becomes the attribute idem.outbox.name.
//
// Each reading of the metrics queries the database, so all replicas report the same figures:
// aggregate them by max. If the query fails or takes over two seconds, they are left out,
// idem.outbox.readable is 0, and the error goes to the handler of otel.SetErrorHandler.
func WatchOutbox(ctx context.Context, outbox idemoutbox.StatsSource) error {
	if isNil(outbox) {
		return errors.New("idemotel: WatchOutbox(nil): the outbox must not be nil")
	}
	w := newWatcher[outboxReading](outboxNameKey, outbox.Name())
	w.optionalGauge("idem.outbox.backlog", "{message}", "Messages that are not published yet, parked ones included.",
		func(r outboxReading) (float64, bool) { return float64(r.Backlog), r.ok })
	w.optionalGauge("idem.outbox.parked", "{message}", "Messages that the broker refuses.",
		func(r outboxReading) (float64, bool) { return float64(r.Parked), r.ok })
	w.optionalGauge("idem.outbox.oldest_age", "s", "Time since the oldest message of the backlog was enqueued.",
		func(r outboxReading) (float64, bool) { return r.OldestAge.Seconds(), r.ok })
	w.gauge("idem.outbox.readable", "", "1 if the outbox's figures could be read, else 0.",
		func(r outboxReading) float64 { return oneIf(r.ok) })
	return w.start(ctx, func(ctx context.Context) outboxReading {
		ctx, cancel := context.WithTimeout(ctx, statsTimeout)
		defer cancel()
		stats, err := outbox.Stats(ctx)
		if err != nil { // returned by the callback, it would stop the export of all other metrics
			otel.Handle(fmt.Errorf("idemotel: reading the outbox %q: %w", outbox.Name(), err))
		}
		return outboxReading{stats, err == nil}
	})
}

// ObserveRelay returns a function for the field Observe of an idemoutbox.Relay. It records, by
// idem.outbox.name:
//
//	idem.outbox.results  attempts to publish, as idem.result: published, retried or parked
//	idem.outbox.delay    from Enqueue until the broker has confirmed the message
//
// The topic is no attribute, since subjects and routing keys often contain ids.
func ObserveRelay() func(context.Context, idemoutbox.Event) {
	meter := otel.Meter(scope)
	results, _ := meter.Int64Counter("idem.outbox.results", metric.WithDescription("What became of attempts to publish."))
	delays := seconds(meter, "idem.outbox.delay", "Time from Enqueue until the broker has confirmed the message.",
		30, 60, 120, 300, 600, 1800, 3600) // an event waits out an outage of its broker
	return func(ctx context.Context, e idemoutbox.Event) {
		name := attribute.String(outboxNameKey, valid(e.Outbox))
		results.Add(ctx, 1, metric.WithAttributes(name, resultKey.String(e.Result.String())))
		if e.Result == idemoutbox.Published {
			delays.Record(ctx, e.Age.Seconds(), metric.WithAttributes(name))
		}
	}
}

// TraceHeaders returns the headers that carry the trace of ctx, by the global propagator. Pass it
// to [idemoutbox.WithHeaders], and the consumer's [Trace] continues the trace of Enqueue.
//
// Don't use that option in the handler of a batch. That handler's context belongs to the batch's first
// message, so all events would get that one message's trace and baggage. Give the handler a second
// Outbox of the same name without the option, and copy each message's headers to its events, as the
// example does. Endpoints and other handlers keep the first Outbox, and one relay serves both.
func TraceHeaders(ctx context.Context) map[string]string {
	carrier := propagation.MapCarrier{}
	otel.GetTextMapPropagator().Inject(ctx, carrier)
	return carrier
}
