package idemotel_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	client "github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
)

var errBroken = errors.New("broken")

// delivery is a message that was published in a trace.
type delivery struct {
	id, traceparent string
	group           string
	headers         map[string]string
	sentAt          time.Time
	redelivered     bool
	settled         idem.Outcome
}

func (d *delivery) Identity() (idem.Identity, error)     { return idem.IDAt(d.id, "orders"), nil }
func (d *delivery) Ack(context.Context) error            { d.settled = idem.Ack; return nil }
func (d *delivery) Requeue(context.Context, error) error { d.settled = idem.Requeue; return nil }
func (d *delivery) Reject(context.Context, error) error  { d.settled = idem.Reject; return nil }
func (d *delivery) Settled() idem.Outcome                { return d.settled }
func (d *delivery) Lost() bool                           { return false }
func (d *delivery) System() string                       { return "rabbitmq" }
func (d *delivery) SentAt() time.Time                    { return d.sentAt }
func (d *delivery) Redelivered() bool                    { return d.redelivered }

func (d *delivery) Header(name string) string {
	if name == "traceparent" && d.traceparent != "" {
		return d.traceparent
	}
	return d.headers[name]
}

func (d *delivery) ConsumerGroup() string { return d.group }

// scraped sets up a meter provider, and returns a function that reads the metrics as
// Prometheus does.
func scraped(t testing.TB) func() string {
	registry := client.NewRegistry()
	exporter, err := prometheus.New(prometheus.WithRegisterer(registry), prometheus.WithoutScopeInfo(), prometheus.WithoutTargetInfo())
	require.NoError(t, err)
	otel.SetMeterProvider(metric.NewMeterProvider(metric.WithReader(exporter)))
	return func() string {
		w := httptest.NewRecorder()
		promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		return w.Body.String()
	}
}

func TestObserveAReceiver(t *testing.T) {
	scrape := scraped(t)
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	failures := 1
	r := &idem.Receiver[*delivery]{
		Guard:   guard,
		Backoff: func(int) time.Duration { return 0 },
		Observe: idemotel.Observe(),
		Handle: func(context.Context, *delivery) error {
			failures--
			if failures == 0 {
				return errBroken
			}
			return nil
		},
	}
	for range 2 {
		require.NoError(t, r.Receive(t.Context(), &delivery{id: "a"}))
	}
	metrics := scrape()
	for _, want := range []string{
		`idem_results_total{idem_result="retried",messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
		`idem_results_total{idem_result="handled",messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
		`idem_results_total{idem_reason="duplicate",idem_result="skipped",messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
		`messaging_process_duration_seconds_count{error_type="*errors.errorString",messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
		`messaging_process_duration_seconds_count{messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
		`idem_wait_duration_seconds_count{idem_result="retried",messaging_destination_name="orders",messaging_operation_name="process",messaging_system="rabbitmq"} 1`,
	} {
		require.Contains(t, metrics, want+"\n")
	}
}

func TestObserveAnEndpoint(t *testing.T) {
	scrape := scraped(t)
	endpoint, err := idemhttp.New(&idemstore.ClaimFirst{Store: idemstore.NewMemory()}, "/payments", idemhttp.Policy{
		Scope:   func(*http.Request) string { return "ann" },
		Observe: idemotel.Observe(),
	})
	require.NoError(t, err)
	pay := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }))
	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/payments", strings.NewReader("5 dollars"))
		r.Header.Set("Idempotency-Key", "k1")
		pay.ServeHTTP(httptest.NewRecorder(), r)
	}
	metrics := scrape()
	for _, want := range []string{
		`idem_results_total{http_route="/payments",idem_result="handled"} 1`,
		`idem_results_total{http_route="/payments",idem_result="skipped"} 1`,
		`idem_endpoint_duration_seconds_count{http_route="/payments"} 1`,
	} {
		require.Contains(t, metrics, want+"\n")
	}
}

func TestWatch(t *testing.T) {
	scrape := scraped(t)
	guard, err := idemstore.NewGuard(idemstore.NewMemory(), "billing")
	require.NoError(t, err)
	require.NoError(t, idemotel.Watch("orders", guard))
	require.NoError(t, idemotel.Watch("refunds", new(idem.Generational)))
	c, _ := guard.TryBegin(t.Context(), idem.ID("a"))
	guard.Complete(t.Context(), c)
	guard.TryBegin(t.Context(), idem.ID("a"))
	guard.TryBegin(t.Context(), idem.ID("b"))
	guard.TryBegin(t.Context(), idem.ID(""))
	metrics := scrape()
	for name, want := range map[string]string{
		"guard_tracked": "1", "guard_in_flight": "1", "guard_horizon_seconds": "150", "guard_early_rotations_total": "0",
		"guard_duplicates_total": "1", "guard_late_duplicates_total": "0", "guard_unidentified_total": "1",
		"guard_expired_leases_total": "0", "store_down": "0",
	} {
		require.Contains(t, metrics, "idem_"+name+`{idem_guard_name="orders"} `+want+"\n")
	}
	require.Contains(t, metrics, `idem_guard_tracked{idem_guard_name="refunds"} 0`)
	require.NotContains(t, metrics, `idem_store_down{idem_guard_name="refunds"}`, "it has no store")
	require.ErrorContains(t, idemotel.Watch("orders", nil), "must not be nil")
}

const published = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

// spanOf returns the span of a run that ends with err, or with a panic if err is nil.
func spanOf(t *testing.T, d *delivery, run func(context.Context, *delivery) error) sdktrace.ReadOnlySpan {
	recorder := tracetest.NewSpanRecorder()
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder)))
	otel.SetTextMapPropagator(propagation.TraceContext{})
	func() {
		defer func() { _ = recover() }()
		_ = idemotel.Trace(run)(t.Context(), d)
	}()
	require.Len(t, recorder.Ended(), 1)
	return recorder.Ended()[0]
}

func returns(err error) func(context.Context, *delivery) error {
	return func(context.Context, *delivery) error { return err }
}

func TestTraceContinuesThePublishersTrace(t *testing.T) {
	span := spanOf(t, &delivery{id: "a", traceparent: published}, returns(nil))
	require.Equal(t, "process orders", span.Name())
	require.Equal(t, trace.SpanKindConsumer, span.SpanKind())
	require.Equal(t, "4bf92f3577b34da6a3ce929d0e0e4736", span.SpanContext().TraceID().String())
	require.Equal(t, "00f067aa0ba902b7", span.Parent().SpanID().String())
	require.Equal(t, span.Parent(), span.Links()[0].SpanContext)
	attributes := map[string]string{}
	for _, a := range span.Attributes() {
		attributes[string(a.Key)] = a.Value.AsString()
	}
	require.Equal(t, map[string]string{
		"messaging.system": "rabbitmq", "messaging.operation.name": "process", "messaging.operation.type": "process",
		"messaging.destination.name": "orders", "messaging.message.id": "a",
	}, attributes)
}

func TestTraceWithoutAPublishersTrace(t *testing.T) {
	span := spanOf(t, &delivery{id: "a"}, returns(nil))
	require.False(t, span.Parent().IsValid())
	require.Empty(t, span.Links())
}

func TestTheStatusOfASpan(t *testing.T) {
	for name, test := range map[string]struct {
		run  func(context.Context, *delivery) error
		want codes.Code
	}{
		"success":   {returns(nil), codes.Unset},
		"an error":  {returns(errBroken), codes.Error},
		"rejected":  {returns(idem.WithOutcome(errBroken, idem.Reject)), codes.Error},
		"postponed": {returns(idem.WithOutcome(nil, idem.Postpone)), codes.Unset},
		"a panic":   {func(context.Context, *delivery) error { panic("broken") }, codes.Error},
	} {
		require.Equal(t, test.want, spanOf(t, &delivery{id: "a"}, test.run).Status().Code, name)
	}
}

// BenchmarkObserveAndTrace is what one message costs.
func BenchmarkObserveAndTrace(b *testing.B) {
	exporter, err := prometheus.New(prometheus.WithRegisterer(client.NewRegistry()))
	require.NoError(b, err)
	otel.SetTextMapPropagator(propagation.TraceContext{})
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.NeverSample())))
	for name, options := range map[string][]metric.Option{
		"drops everything": nil,
		"exports metrics":  {metric.WithReader(exporter)},
	} {
		b.Run(name, func(b *testing.B) {
			otel.SetMeterProvider(metric.NewMeterProvider(options...))
			handle, observe := idemotel.Trace(returns(nil)), idemotel.Observe()
			d := &delivery{id: "order-4711-paid", traceparent: published}
			e := idem.Event{Result: idem.Handled, System: "rabbitmq", Name: "orders", Attempt: 1, Duration: time.Millisecond}
			b.ReportAllocs()
			for b.Loop() {
				_ = handle(b.Context(), d)
				observe(b.Context(), e)
			}
		})
	}
}
