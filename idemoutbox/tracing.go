package idemoutbox

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// A service's caller chooses the size of the tracing headers, so no message may fail for them. Only a
// broker knows all its limits. So a message that is refused is tried again with one header fewer.

// tracingHeaders are those of the W3C, in the order in which they are dropped.
var tracingHeaders = []string{"baggage", "tracestate", "traceparent"}

const droppedTracing = "idemoutbox: a message was refused with its tracing headers, and goes without some of them"

// dropTracingHeader removes the next tracing header, in any letter case, and reports whether m had
// one. It doesn't change the map that m had before.
func (m *Message) dropTracingHeader() bool {
	for _, tracing := range tracingHeaders {
		for name := range m.Headers {
			if strings.EqualFold(name, tracing) {
				m.Headers = maps.Clone(m.Headers)
				delete(m.Headers, name)
				return true
			}
		}
	}
	return false
}

// withTraceparent adds the header traceparent, if m has one, to the attributes of a log line. A message
// that isn't published has no span with its id, so only that line connects it to its trace.
func (m *Message) withTraceparent(args ...any) []any {
	for name, value := range m.Headers {
		if strings.EqualFold(name, "traceparent") {
			return append(args, "traceparent", logging.ShortID(value))
		}
	}
	return args
}

var enqueueTracingLog backoff.Throttle

// fit validates m, and drops as many tracing headers as that takes.
func (m *Message) fit(ctx context.Context, maxSize int) error {
	refusal := m.validate(maxSize)
	err := refusal
	for err != nil && m.dropTracingHeader() {
		err = m.validate(maxSize)
	}
	if refusal != nil && err == nil && enqueueTracingLog.Allow(logInterval) {
		logging.Log(ctx, nil, slog.LevelWarn, droppedTracing, "id", m.ID, "topic", m.Topic, "error", refusal)
	}
	return err
}

// publish returns one result for each message. It sends the refused ones again at once, for as long
// as they have a tracing header to drop.
func (r *relayRun) publish(ctx context.Context, msgs []Message) []error {
	results, err := r.callPublisher(ctx, msgs)
	if err != nil {
		return slices.Repeat([]error{err}, len(msgs))
	}
	var again []Message
	var indexes []int // of those in msgs
	for i, m := range msgs {
		if IsPermanent(results[i]) && m.dropTracingHeader() {
			again, indexes = append(again, m), append(indexes, i)
		}
	}
	if len(again) == 0 {
		return results
	}
	results = slices.Clone(results) // the Publisher may keep its slice
	for n, err := range r.publish(ctx, again) {
		i := indexes[n]
		if err == nil && r.tracingLog.Allow(logInterval) {
			r.log(ctx, slog.LevelWarn, droppedTracing, msgs[i].withTraceparent("id", msgs[i].ID, "topic", msgs[i].Topic, "error", results[i])...)
		}
		results[i] = err
	}
	return results
}
