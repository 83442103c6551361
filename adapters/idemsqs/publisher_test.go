//go:build go1.25

package idemsqs

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/stretchr/testify/require"
)

func (q *queue) outboxMessages(bodies ...string) []idemoutbox.Message {
	msgs := make([]idemoutbox.Message, len(bodies))
	for i, body := range bodies {
		msgs[i] = idemoutbox.Message{ID: strconv.Itoa(i), Topic: q.url, Body: []byte(body)}
	}
	return msgs
}

func TestPublisherParksWhatSQSCannotCarry(t *testing.T) {
	tenHeaders := make(map[string]string)
	for _, name := range numbers(10) {
		tenHeaders[name] = "x"
	}
	for want, bad := range map[string]struct {
		body    string
		headers map[string]string
	}{
		"the body is empty":     {},
		"the body is not UTF-8": {body: "a\xff"},
		"U+0001 at byte 1":      {body: "a\x01"},
		"U+FFFF at byte 0":      {body: "\uffff"},
		"1048590 bytes":         {body: strings.Repeat("x", 1<<20)},
		"11 attributes":         {"a", tenHeaders},
		`"tenant" is empty`:     {"a", map[string]string{"tenant": ""}},
		`name "a b"`:            {"a", map[string]string{"a b": "x"}},
		`name "a..b"`:           {"a", map[string]string{"a..b": "x"}},
		`name "aws.trace"`:      {"a", map[string]string{"aws.trace": "x"}},
	} {
		q := newQueue(t, "orders")
		msgs := q.outboxMessages(bad.body, "good\t\n\ufffd😀")
		msgs[0].Headers = bad.headers
		errs := NewPublisher(q.client()).Publish(t.Context(), msgs)
		require.ErrorContains(t, errs[0], want)
		require.True(t, idemoutbox.IsPermanent(errs[0]), want)
		require.NoError(t, errs[1])
		require.Equal(t, []string{"good\t\n\ufffd😀"}, q.bodies())
	}
}

func TestPublisherParksNothingForAFaultOfTheQueue(t *testing.T) {
	for _, op := range []string{"SendMessageBatch", "SendMessage"} {
		for _, fault := range []failure{errDenied, errThrottled, errInternal, {code: "QueueDoesNotExist"}, {code: "KmsDisabled"}} {
			q := newQueue(t, "orders")
			q.sqs.refuseFirst(1, op, fault)
			err := NewPublisher(q.client()).Publish(t.Context(), q.outboxMessages("a", "b"))[0]
			require.ErrorContains(t, err, fault.code)
			require.False(t, idemoutbox.IsPermanent(err), fault.code)
		}
	}
}

func TestPublisherFindsTheMessageThatSpoilsARequest(t *testing.T) {
	q := newQueue(t, "orders")
	q.sqs.refuse = func(_ string, in request) error {
		if slices.ContainsFunc(in.Entries, func(e request) bool { return e.MessageBody == "4" }) {
			return failure{code: "InvalidParameterValue"}
		}
		return nil
	}
	errs := NewPublisher(q.client()).Publish(t.Context(), q.outboxMessages(numbers(5)...))
	require.True(t, idemoutbox.IsPermanent(errs[3]))
	require.NoError(t, errors.Join(slices.Delete(errs, 3, 4)...))
	require.Equal(t, []string{"1", "2", "3", "5"}, q.bodies())
}

func TestPublisherFillsRequestsByQueueCountAndSize(t *testing.T) {
	q := newQueue(t, "orders")
	large := strings.Repeat("x", 600<<10)
	msgs := q.outboxMessages(append([]string{large, large}, numbers(20)...)...)
	msgs[0].Topic, msgs[1].Topic = deadURL, deadURL
	require.NoError(t, errors.Join(NewPublisher(q.client()).Publish(t.Context(), msgs)...))
	require.Len(t, q.dead.messages, 2)
	require.ElementsMatch(t, numbers(20), q.bodies())
	require.Equal(t, 4, q.sqs.requests("SendMessage"))
}

// Replicas of different releases must agree on the group of a key.
func TestTheGroupOfAKey(t *testing.T) {
	for key, want := range map[string]string{
		"":            "the-id",
		"customer/17": "customer/17",
		"a b":         "c8687a08aa5d6ed2044328fa6a697ab8e96dc34291e8c2034ae8c38e6fcc6d65",
	} {
		require.Equal(t, want, *newEntry(idemoutbox.Message{ID: "the-id", Topic: "orders.fifo", Key: key}).MessageGroupId)
	}
}

func TestTheResultOfTheHookIsChecked(t *testing.T) {
	q := newQueue(t, "orders")
	p := NewPublisher(q.client()).WithHook(func(_ context.Context, m idemoutbox.Message, out *types.SendMessageBatchRequestEntry) error {
		switch string(m.Body) {
		case "no body":
			out.MessageBody = nil
		case "no type":
			out.MessageAttributes["a"] = types.MessageAttributeValue{StringValue: aws.String("b")}
		case "no system type":
			out.MessageSystemAttributes = map[string]types.MessageSystemAttributeValue{"AWSTraceHeader": {}}
		default:
			out.MessageBody = aws.String("text")
			out.MessageAttributes["raw"] = types.MessageAttributeValue{DataType: aws.String("Binary"), BinaryValue: m.Body}
		}
		return nil
	})
	errs := p.Publish(t.Context(), q.outboxMessages("\xff", "no body", "no type", "no system type"))
	require.NoError(t, errs[0])
	for _, err := range errs[1:] {
		require.True(t, idemoutbox.IsPermanent(err), err)
	}
	require.Equal(t, []string{"text"}, q.bodies())
}
