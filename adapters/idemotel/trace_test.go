package idemotel_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
)

func valueOf(attributes []attribute.KeyValue, key attribute.Key) string {
	set := attribute.NewSet(attributes...)
	value, _ := set.Value(key)
	return value.AsString()
}

func TestTextsBecomeValidUTF8(t *testing.T) {
	span := spanOf(t, &delivery{id: "ä\xff\xfe"}, returns(errors.New("bad \xff")))
	require.Equal(t, `ä\xff\xfe`, valueOf(span.Attributes(), "messaging.message.id"))
	require.Equal(t, `bad \xff`, span.Status().Description)

	panics := func(context.Context, *delivery) error { panic("bad \xff") }
	span = spanOf(t, &delivery{id: "a"}, panics)
	require.Len(t, span.Events(), 1)
	require.Equal(t, `bad \xff`, valueOf(span.Events()[0].Attributes, "exception.message"))
	require.PanicsWithValue(t, "bad \xff", func() { _ = idemotel.Trace(panics)(t.Context(), &delivery{}) })

	scrape := scraped(t)
	idemotel.Observe()(t.Context(), idem.Event{Result: idem.Handled, System: "redis", Name: "orders\xff"})
	require.Contains(t, scrape(), `messaging_destination_name="orders\\xff"`)
}

func TestTraceFindsOtherSpellingsOfItsHeader(t *testing.T) {
	for _, name := range []string{"Traceparent", "TRACEPARENT"} {
		span := spanOf(t, &delivery{headers: map[string]string{name: published}}, returns(nil))
		require.Equal(t, "00f067aa0ba902b7", span.Parent().SpanID().String(), name)
	}
}

func TestAnAckIsNoError(t *testing.T) {
	for _, err := range []error{idem.WithOutcome(nil, idem.Ack), idem.ErrDuplicate, fmt.Errorf("billing: %w", idem.ErrDuplicate)} {
		span := spanOf(t, &delivery{}, returns(err))
		require.Equal(t, codes.Unset, span.Status().Code, err)
		require.Empty(t, valueOf(span.Attributes(), "error.type"), err)
	}
}

func TestOnlyTheSpanOfADuplicateIsSkipped(t *testing.T) {
	for err, want := range map[error]string{
		fmt.Errorf("billing: %w", idem.ErrDuplicate): "skipped",
		errors.Join(idem.ErrDuplicate, errBroken):    "",
		idem.WithOutcome(nil, idem.Ack):              "",
	} {
		require.Equal(t, want, valueOf(spanOf(t, &delivery{}, returns(err)).Attributes(), "idem.result"), err)
	}
}

func TestErrorTypeIsThatOfTheCause(t *testing.T) {
	cause := &fs.PathError{Err: errBroken}
	for err, want := range map[error]string{
		idem.WithOutcome(cause, idem.Reject):                           "*fs.PathError",
		fmt.Errorf("saving: %w", idem.Transient(cause)):                "*fs.PathError",
		errors.Join(fmt.Errorf("%w: %w", cause, errBroken), errBroken): "*fs.PathError",
		idem.WithOutcome(nil, idem.Reject):                             "_OTHER",
		errors.Join(idem.ErrDuplicate, cause):                          "*fs.PathError",
	} {
		require.Equal(t, want, valueOf(spanOf(t, &delivery{}, returns(err)).Attributes(), "error.type"))
		scrape := scraped(t)
		idemotel.Observe()(t.Context(), idem.Event{Result: idem.Retried, System: "rabbitmq", Duration: time.Second, Err: err, ID: "order-4711"})
		require.Contains(t, scrape(), `error_type="`+want+`"`)
		require.NotContains(t, scrape(), "order-4711")
	}
}

func TestTraceNamesTheConsumerGroup(t *testing.T) {
	attributes := spanOf(t, &delivery{group: "billing"}, returns(nil)).Attributes()
	require.Equal(t, "billing", valueOf(attributes, "messaging.consumer.group.name"))
	require.Equal(t, "orders", valueOf(attributes, "messaging.destination.name"))
}

func TestATraceContinuesThroughAnOutbox(t *testing.T) {
	var msgs []idemoutbox.Message
	enqueuer := spanOf(t, &delivery{}, func(ctx context.Context, _ *delivery) (err error) {
		msgs, err = idemoutbox.Prepare(ctx, []idemoutbox.Message{{Topic: "billed"}}, idemoutbox.WithHeaders(idemotel.TraceHeaders))
		return err
	})
	consumer := spanOf(t, &delivery{headers: msgs[0].Headers}, returns(nil))
	require.Equal(t, enqueuer.SpanContext().WithRemote(true), consumer.Parent())
	require.Empty(t, idemotel.TraceHeaders(t.Context()), "outside a trace")
}
