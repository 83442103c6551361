package idemsqs

import (
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem/internal/adapter"
)

// The limits of SQS.
const (
	maxBatch       = 10 // messages in a request
	maxAttributes  = 10
	maxMessageSize = 1 << 20        // with its attributes; a queue may allow less
	maxVisibility  = 12 * time.Hour // in all, from the receipt of a message
)

// stringType is the type of the attributes that this package writes.
const stringType = "String"

func isFIFO(queueURL string) bool { return strings.HasSuffix(queueURL, ".fifo") }

func messageID(msg types.Message) string { return aws.ToString(msg.MessageId) }

func bodyBytes(msg types.Message) []byte { return []byte(aws.ToString(msg.Body)) }

func attribute(msg types.Message, name string) string {
	return aws.ToString(msg.MessageAttributes[name].StringValue)
}

// sentAt returns the zero time if SQS has told none.
func sentAt(msg types.Message) time.Time {
	sent, err := strconv.ParseInt(systemAttribute(msg, types.MessageSystemAttributeNameSentTimestamp), 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMilli(sent)
}

func groupID(msg types.Message) string {
	return systemAttribute(msg, types.MessageSystemAttributeNameMessageGroupId)
}

func systemAttribute(msg types.Message, name types.MessageSystemAttributeName) string {
	return msg.Attributes[string(name)]
}

func stringAttribute(value string) types.MessageAttributeValue {
	return types.MessageAttributeValue{DataType: aws.String(stringType), StringValue: &value}
}

// forwarded returns the request that sends msg to another queue, without the attributes that
// describe a dead letter.
func forwarded(msg types.Message, queueURL string) *sqs.SendMessageInput {
	in := &sqs.SendMessageInput{
		QueueUrl:          &queueURL,
		MessageBody:       msg.Body,
		MessageAttributes: make(map[string]types.MessageAttributeValue),
	}
	for name, value := range msg.MessageAttributes {
		if !adapter.DescribesDeadLetter(name) && name != adapter.FirstIDHeader {
			in.MessageAttributes[name] = value
		}
	}
	if group := groupID(msg); group != "" {
		in.MessageGroupId = &group
	}
	if isFIFO(queueURL) {
		// With the publisher's deduplication id, SQS would confirm and drop a message that
		// returns to a queue within five minutes.
		in.MessageDeduplicationId = msg.MessageId
	}
	if header := systemAttribute(msg, types.MessageSystemAttributeNameAWSTraceHeader); header != "" {
		in.MessageSystemAttributes = map[string]types.MessageSystemAttributeValue{
			string(types.MessageSystemAttributeNameForSendsAWSTraceHeader): {DataType: aws.String(stringType), StringValue: &header},
		}
	}
	return in
}
