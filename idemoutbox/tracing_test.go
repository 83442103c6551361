//go:build go1.25

package idemoutbox

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func namesOf(m Message) string { return strings.Join(slices.Sorted(maps.Keys(m.Headers)), " ") }

func TestEnqueueDropsTracingHeadersThatDoNotFit(t *testing.T) {
	for _, c := range []struct{ baggage, tracestate, want string }{
		{"a=1", "b=2", "baggage own traceparent tracestate"},
		{strings.Repeat("a", 100), "b=2", "own traceparent tracestate"},
		{"a=\xff", "b=2", "own traceparent tracestate"},
		{"a=1", strings.Repeat("b", 100), "own traceparent"},
	} {
		got, err := Prepare(t.Context(), []Message{{ID: "i", Topic: "t", Headers: map[string]string{"own": "1"}}}, WithMaxSize(100),
			WithHeaders(func(context.Context) map[string]string {
				return map[string]string{"baggage": c.baggage, "tracestate": c.tracestate, "traceparent": "00"}
			}))
		require.NoError(t, err)
		assert.Equal(t, c.want, namesOf(got[0]))
	}
}

func TestTheRelayDropsTracingHeadersThatTheBrokerRefuses(t *testing.T) {
	tries := []string{"Baggage own traceparent tracestate", "own traceparent tracestate", "own traceparent", "own"}
	for maxHeaders, want := range []struct {
		tries, warnings int
		event           string
	}{{4, 0, "a1 parked 1"}, {4, 1, "a1 published 1"}, {3, 1, "a1 published 1"}, {2, 1, "a1 published 1"}, {1, 0, "a1 published 1"}} {
		simulate(t, func(t *testing.T, h *harness) {
			h.enqueue("b1", "a1")
			headers := map[string]string{"own": "1", "Baggage": "1", "tracestate": "1", "traceparent": "1"}
			h.rows[1].Message.Headers = headers
			var tried []string
			h.start(Relay{Publisher: h.broker(func(_ context.Context, m Message) error {
				if m.ID == "a1" {
					tried = append(tried, namesOf(m))
				}
				if len(m.Headers) > maxHeaders {
					return Permanent(errDown)
				}
				return nil
			})})
			assert.Equal(t, 1, strings.Count(h.after(time.Second), "b1"))
			assert.Equal(t, tries[:want.tries], tried)
			assert.ElementsMatch(t, []string{"b1 published 1", want.event}, h.observed())
			assert.Equal(t, want.warnings, h.logged("tracing headers"))
			assert.Len(t, h.log.Lines("tracing headers", "traceparent=1"), want.warnings)
			assert.Len(t, headers, 4)
		})
	}
}

func TestAnOutageCostsNoTracingHeader(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1")
		h.rows[0].Message.Headers = map[string]string{"baggage": "1"}
		back := time.Now().Add(time.Second)
		h.start(Relay{Publisher: h.broker(func(_ context.Context, m Message) error {
			assert.Equal(t, "baggage", namesOf(m))
			if time.Now().Before(back) {
				return errDown
			}
			return nil
		})})
		assert.Equal(t, "a1", h.after(time.Minute))
	})
}

func TestTheLineAboutAFailedMessageHasItsTraceparent(t *testing.T) {
	for _, err := range []error{errDown, Permanent(errDown)} {
		for header, want := range map[string]int{"traceparent": 1, "Traceparent": 1, "baggage": 0} {
			simulate(t, func(t *testing.T, h *harness) {
				h.enqueue("a1")
				h.rows[0].Message.Headers = map[string]string{header: "00-ab"}
				h.start(Relay{Publisher: h.broker(func(context.Context, Message) error { return err })})
				h.after(time.Second)
				assert.Equal(t, 1, h.logged("id=a1"))
				assert.Equal(t, want, h.logged("traceparent=00-ab"), header)
			})
		}
	}
}
