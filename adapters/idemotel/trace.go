package idemotel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/textproto"
	"strings"
	"sync/atomic"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/outcome"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.39.0"
	"go.opentelemetry.io/otel/trace"
)

var (
	process     = semconv.MessagingOperationName("process")
	errPanicked = errors.New("the handler panicked")
)

// Trace returns a handler that calls handle in a new span for each run. That span is a child of the
// publisher's if both programs call otel.SetTextMapPropagator, and the publisher writes the trace's headers.
// The header may be spelled traceparent, Traceparent or TRACEPARENT.
//
// With an inbox, put Trace on the outside:
//
//	receiver.Handle = idemotel.Trace(idemstore.Inbox(runner, "billing", handle))
//
// The inbox commits after handle has returned. A span inside the inbox would have ended by then, and
// would show a success even if the commit fails.
//
// The span of a duplicate that the inbox skips has the attribute idem.result, with the value "skipped".
// A duplicate that the guard skips has no run, and so no span.
//
// A span has messaging.system, messaging.destination.name and messaging.message.id, and
// messaging.consumer.group.name where the adapter names a group. Bytes that aren't UTF-8 are
// escaped, as in \xff.
//
// The outcomes Ack and Postpone, and [idem.ErrDuplicate], are no errors. error.type is the type of
// the cause inside %w, errors.Join, [idem.WithOutcome] and [idem.Transient], or _OTHER if there is
// none.
func Trace[D idem.Delivery](handle func(context.Context, D) error) func(context.Context, D) error {
	tracer := otel.Tracer(scope)
	var latest atomic.Pointer[start] // there is one queue, as a rule
	return func(ctx context.Context, d D) error {
		id, _ := d.Identity()
		s := latest.Load()
		if s == nil || s.queue != id.Destination {
			s = newStart(d, id.Destination)
			latest.Store(s)
		}
		if h, ok := any(d).(interface{ Header(name string) string }); ok {
			ctx = otel.GetTextMapPropagator().Extract(ctx, headers(h.Header))
		}
		publisher := trace.SpanContextFromContext(ctx)
		ctx, span := tracer.Start(ctx, s.name, s.options...)
		if span.IsRecording() {
			span.SetAttributes(semconv.MessagingMessageID(valid(id.ID)))
			if g, ok := any(d).(interface{ ConsumerGroup() string }); ok && g.ConsumerGroup() != "" {
				span.SetAttributes(semconv.MessagingConsumerGroupName(valid(g.ConsumerGroup())))
			}
			if publisher.IsRemote() {
				span.AddLink(trace.Link{SpanContext: publisher})
			}
		}
		err := errPanicked
		defer func() { end(span, err, recover()) }()
		err = handle(ctx, d)
		return err
	}
}

// start is what all spans of a queue begin with.
type start struct {
	queue, name string
	options     []trace.SpanStartOption
}

func newStart(d any, queue string) *start {
	system := "unknown"
	if s, ok := d.(interface{ System() string }); ok {
		system = s.System()
	}
	return &start{queue, "process " + valid(queue), []trace.SpanStartOption{
		trace.WithSpanKind(trace.SpanKindConsumer),
		trace.WithAttributes(semconv.MessagingSystemKey.String(system), semconv.MessagingDestinationName(valid(queue)), process, semconv.MessagingOperationTypeProcess),
	}}
}

// headers reads the trace context from a message.
type headers func(name string) string

// Get also tries the spellings "Traceparent", which propagation.HeaderCarrier writes, and
// "TRACEPARENT": most brokers tell them apart.
func (h headers) Get(name string) string {
	if value := h(name); value != "" {
		return value
	}
	return cmp.Or(h(textproto.CanonicalMIMEHeaderKey(name)), h(strings.ToUpper(name)))
}

func (headers) Set(string, string) {}
func (headers) Keys() []string     { return nil }

// end ends the span of a run, and lets its panic go on. The SDK could record the panic, but
// wouldn't make its text valid.
func end(span trace.Span, err error, panicked any) {
	if hasFailed(err) {
		span.SetAttributes(errorType(err))
		span.SetStatus(codes.Error, valid(err.Error()))
	} else if outcome.IsDuplicate[idem.Outcome](err) {
		span.SetAttributes(resultKey.String(idem.Skipped.String()))
	}
	if panicked == nil {
		span.End()
		return
	}
	span.AddEvent(semconv.ExceptionEventName, trace.WithAttributes(
		semconv.ExceptionType(fmt.Sprintf("%T", panicked)), semconv.ExceptionMessage(valid(fmt.Sprint(panicked)))))
	span.End()
	panic(panicked)
}

// hasFailed is false for a message that is postponed or acked, as [idem.ErrDuplicate] is.
func hasFailed(err error) bool {
	asked := outcome.Of[idem.Outcome](err)
	return asked != idem.Ack && asked != idem.Postpone
}
