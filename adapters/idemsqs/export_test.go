//go:build go1.25

package idemsqs

import (
	"context"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

// RunExample runs the README's snippet on a standard and a FIFO queue.
func RunExample(t *testing.T, consume func(ctx context.Context, config aws.Config, queueURL, dlqURL string, notify func(context.Context, *Delivery) error) error) {
	onEachServer(t, func(t *testing.T, s *server) {
		send := func(body string, attributes map[string]string) {
			in := &sqs.SendMessageInput{QueueUrl: &s.url, MessageBody: &body, MessageAttributes: map[string]types.MessageAttributeValue{}}
			for name, value := range attributes {
				in.MessageAttributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
			}
			if isFIFO(s.url) {
				in.MessageGroupId, in.MessageDeduplicationId = aws.String("ann"), aws.String(testkit.Name())
			}
			_, err := s.admin.SendMessage(t.Context(), in)
			require.NoError(t, err)
		}
		for range 2 {
			send("placed", map[string]string{"event-id": "a"})
			send("billed", map[string]string{"event-id": "a", "idem-id": "b"}) // an outbox's event that has inherited an attribute
		}
		send("rejected", map[string]string{"event-id": "c"})

		config := testConfig(*s.client.Options().BaseEndpoint)
		config.HTTPClient = s.client.Options().HTTPClient
		var notified testkit.List
		stop := testkit.Start(t, func(ctx context.Context) error {
			return consume(ctx, config, s.url, s.deadURL, func(ctx context.Context, d *Delivery) error {
				if body(d) == "rejected" {
					return reject(ctx, d)
				}
				notified.Add(body(d))
				return nil
			})
		})
		testkit.Eventually(t, "the queue is empty", func() bool { return s.count(s.url) == 0 })
		require.NoError(t, stop())
		require.ElementsMatch(t, []string{"placed", "billed"}, notified.Items())
		require.Equal(t, []string{"rejected"}, s.peekDeadLetters())
	})
}
