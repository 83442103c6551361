// Package idemotel shows in OpenTelemetry what idem does. For consumers there are [Observe],
// [WatchReceiver], [Watch] and [Trace]; for an outbox [WatchOutbox], [ObserveRelay] and
// [TraceHeaders]. Metrics and attributes have the names of the semantic conventions where there
// are any; the others begin with "idem.".
//
//	err := idemotel.Watch("orders", guard)
//	receiver := &idemamqp.Receiver{Guard: guard, Handle: idemotel.Trace(handle), Observe: idemotel.Observe()}
//
// They all use the global providers and the global propagator of package otel. The meter
// and tracer providers may be set later.
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/adapters/idemotel/README.md.
//
// # Outboxes and HTTP endpoints
//
// For an outbox, call [WatchOutbox], set the relay's Observe to [ObserveRelay], and give the outbox
// idemoutbox.WithHeaders(idemotel.TraceHeaders). To continue a publisher's trace, call
// otel.SetTextMapPropagator(propagation.TraceContext{}) in both programs.
//
// For an HTTP endpoint, set Policy.Observe to [Observe], and use otelhttp for traces.
//
// # Attributes
//
// The README lists the metrics. In Prometheus, dots become underscores, counters end with _total, and
// times end with _seconds.
//   - [Observe] records by messaging.system and messaging.destination.name, or by http.route. In
//     idem.results, idem.result is handled, skipped (a duplicate), retried, returned (requeued) or
//     rejected, and idem.reason says why. A failed run has error.type.
//   - [WatchReceiver] reports by idem.receiver.name, and [Watch] by idem.guard.name.
//   - [WatchOutbox] reports by idem.outbox.name. All replicas read these gauges from the same database,
//     so aggregate them by max. idem.outbox.results has idem.result.
package idemotel

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/idem-go/idem"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.39.0"
)

const scope = "github.com/idem-go/idem/adapters/idemotel"

const resultKey = attribute.Key("idem.result")

// Observe returns a function for the field Observe of an [idem.Receiver] and of an
// idemhttp.Policy. It records:
//
//	messaging.process.duration  how long a message's handler ran
//	idem.endpoint.duration      the same for the handler of an HTTP endpoint
//	idem.results                what became of runs and deliveries, as idem.result and idem.reason
//	idem.wait.duration          from the arrival to the first run, or to the result if there was none
//	idem.message.age            like idem.wait.duration, but from when the message was sent, if the event has a SentAt
//	idem.unidentified           messages that were handled without an id
//
// The queue is in messaging.destination.name, the name of an HTTP endpoint in http.route.
func Observe() func(context.Context, idem.Event) {
	meter := otel.Meter(scope)
	o := &observer{
		messages:  seconds(meter, "messaging.process.duration", "Duration of processing operation."),
		endpoints: seconds(meter, "idem.endpoint.duration", "How long an HTTP endpoint ran."),
		waits:     seconds(meter, "idem.wait.duration", "Time from the arrival to the first run, or to the result if there was none."),
		ages: seconds(meter, "idem.message.age", "Time from the sending to the first run, or to the result if there was none.",
			30, 60, 300, 600, 1800, 3600, 6*3600, 24*3600), // the alert IdemConsumerBehind needs the bound 600
	}
	o.results, _ = meter.Int64Counter("idem.results", metric.WithDescription("What became of runs, deliveries and requests."))
	o.unidentified, _ = meter.Int64Counter("idem.unidentified", metric.WithDescription("Messages that were handled without an id."))
	return o.observe
}

// seconds returns a histogram with the buckets of the conventions, and any longer ones. Only a bad name is an error.
func seconds(meter metric.Meter, name, description string, longer ...float64) metric.Float64Histogram {
	buckets := append([]float64{0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10}, longer...)
	h, _ := meter.Float64Histogram(name, metric.WithUnit("s"), metric.WithDescription(description),
		metric.WithExplicitBucketBoundaries(buckets...))
	return h
}

// observer has the instruments of Observe.
type observer struct {
	messages, endpoints, waits, ages metric.Float64Histogram
	results, unidentified            metric.Int64Counter
	known                            sync.Map // of *labels, by series
}

// series is the part of an event that becomes attributes. Each field has few values.
type series struct {
	system, name, reason string
	result               idem.Result
}

// labels are the attributes of a run and of its result.
type labels struct{ run, result metric.MeasurementOption }

func (o *observer) observe(ctx context.Context, e idem.Event) {
	l := o.labels(e)
	var (
		isRequest   = e.System == "" // only a message has a broker
		endsARun    = e.Duration > 0
		beforeRetry = e.Attempt <= 1 // the wait for a later run includes backoffs
	)
	if endsARun {
		runs := o.messages
		if isRequest {
			runs = o.endpoints
		}
		runs.Record(ctx, e.Duration.Seconds(), l.run)
	}
	if beforeRetry {
		o.waits.Record(ctx, e.Waited.Seconds(), l.result)
		if age, known := ageOf(e); known {
			o.ages.Record(ctx, age.Seconds(), l.result)
		}
	}
	result := []metric.AddOption{l.result} // one allocation for both counters
	o.results.Add(ctx, 1, result...)
	if e.ID == "" && !isRequest && e.Result == idem.Handled {
		o.unidentified.Add(ctx, 1, result...)
	}
}

// ageOf returns how old a message was when its run began. An event doesn't have that moment, so ageOf
// counts back from now, and the result includes the time of the ack. If the sender's clock is ahead, it is 0.
func ageOf(e idem.Event) (age time.Duration, known bool) {
	mayFollowBackoff := e.Result == idem.Returned && e.Attempt > 0
	if e.SentAt.IsZero() || mayFollowBackoff {
		return 0, false
	}
	began := time.Now().Add(-e.Duration)
	return max(began.Sub(e.SentAt), 0), true
}

// labels keeps those of events without an error: to make them takes longer than all else.
func (o *observer) labels(e idem.Event) *labels {
	s := series{system: e.System, name: e.Name, reason: e.Reason, result: e.Result}
	if e.Err != nil && e.Result != idem.Handled && e.Result != idem.Skipped { // else it is about the ack
		return newLabels(s, e.Err)
	}
	l, ok := o.known.Load(s)
	if !ok {
		l, _ = o.known.LoadOrStore(s, newLabels(s, nil))
	}
	return l.(*labels)
}

func newLabels(s series, failure error) *labels {
	run := []attribute.KeyValue{semconv.HTTPRoute(valid(s.name))}
	if isMessage := s.system != ""; isMessage {
		run = []attribute.KeyValue{semconv.MessagingSystemKey.String(s.system), semconv.MessagingDestinationName(valid(s.name)), process}
	}
	result := append(slices.Clone(run), resultKey.String(s.result.String()))
	if s.reason != "" {
		result = append(result, attribute.String("idem.reason", s.reason))
	}
	if failure != nil {
		run = append(run, errorType(failure))
	}
	return &labels{metric.WithAttributes(run...), metric.WithAttributes(result...)}
}
