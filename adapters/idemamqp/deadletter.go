package idemamqp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

// Headers that RabbitMQ adds.
const (
	deliveryCountHeader   = "x-delivery-count"
	streamOffsetHeader    = "x-stream-offset"
	deathsHeader          = "x-death"
	firstDeathQueueHeader = "x-first-death-queue"
)

// userIDHeader keeps the UserId of a message that is published again.
const userIDHeader = "idem-user-id"

// deathTimeHeader says when a message became a dead letter, in RFC 3339. It has the broker's prefix,
// which the redrive of every release drops. Under another name it would reach live messages.
const deathTimeHeader = "x-last-death-idem-time"

// publishDeadLetter returns nil once the dead-letter queue has the message.
func (c *consumer) publishDeadLetter(ctx context.Context, msg *amqp.Delivery, cause error, readID string) error {
	letter := republish(msg, *c.deadLetterQueue)
	letter.noteRoute(msg.Exchange, msg.RoutingKey)
	letter.notes = append(letter.notes, deathNotes(c.queue, adapter.ErrorText(cause), readID, time.Now())...)
	c.deadLetters.send(ctx, letter)
	if letter.err == nil {
		return nil
	}
	var advice string
	// The queue isn't declared here: a policy that has expired it would do so again, with the new dead letters.
	if c.declare && errors.Is(letter.err, ErrUnroutable) {
		advice = "; don't create it by hand: remove any policy that expires it, then restart one replica, which declares it"
	}
	return fmt.Errorf("idemamqp: publishing to the dead-letter queue %q: %w%s", *c.deadLetterQueue, letter.err, advice)
}

// deathNotes returns the headers that describe a dead letter. The time is last, so that it takes no
// room from the others.
func deathNotes(origin, errorText, readID string, died time.Time) []adapter.Header {
	notes := []adapter.Header{
		{Name: adapter.OriginHeader, Value: origin}, {Name: adapter.ErrorHeader, Value: errorText}, {Name: adapter.ReadIDHeader, Value: readID},
	}
	if !died.IsZero() {
		notes = append(notes, adapter.Header{Name: deathTimeHeader, Value: died.UTC().Format(time.RFC3339Nano)})
	}
	return notes
}

// republish returns msg for another queue. It is persistent and doesn't expire, since it will be
// the only one. It has no UserId, which the broker takes only from that user.
func republish(msg *amqp.Delivery, queue string) *outgoing {
	headers := make(amqp.Table, len(msg.Headers))
	for name, value := range msg.Headers {
		if survivesRepublishing(name) {
			headers[name] = value
		}
	}
	return &outgoing{
		notes: []adapter.Header{{Name: userIDHeader, Value: msg.UserId}},
		Publishing: Publishing{RoutingKey: queue, Publishing: amqp.Publishing{
			Headers:         headers,
			ContentType:     msg.ContentType,
			ContentEncoding: msg.ContentEncoding,
			DeliveryMode:    amqp.Persistent,
			Priority:        msg.Priority,
			CorrelationId:   msg.CorrelationId,
			ReplyTo:         msg.ReplyTo,
			MessageId:       msg.MessageId,
			Timestamp:       msg.Timestamp,
			Type:            msg.Type,
			AppId:           msg.AppId,
			Body:            msg.Body,
		}},
	}
}

// survivesRepublishing is false for the history of a message, which starts anew, and for headers
// that would send it to more queues.
func survivesRepublishing(header string) bool {
	switch header {
	case "CC", "BCC", deliveryCountHeader, "x-acquired-count", streamOffsetHeader, deathsHeader, redrivenToHeader:
		return false
	}
	return !adapter.DescribesDeadLetter(header) &&
		!strings.HasPrefix(header, "x-first-death-") && !strings.HasPrefix(header, "x-last-death-")
}
