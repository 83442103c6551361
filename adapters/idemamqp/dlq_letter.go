package idemamqp

import (
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

// deadLetter is a message that was taken from a dead-letter queue.
type deadLetter struct {
	idemdlq.Letter
	msg *amqp.Delivery
}

func newDeadLetter(msg *amqp.Delivery) *deadLetter {
	l := &deadLetter{Letter: adapter.NewLetter(msg.MessageId, headerTexts(msg.Headers), msg.Body), msg: msg}
	l.MessageID, l.Properties = msg.MessageId, propertyTexts(msg)
	if l.ID == "" {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %s", l.Headers, l.Body))
		l.ID = fmt.Sprintf("sha256:%x", sum[:12])
	}
	// This comes after the hash, since the ID must be the same in each release.
	if exchange, key := routeBeforeDeath(msg); exchange != "" {
		l.Headers[exchangeHeader] = exchange
		l.Headers[routingKeyHeader] = key
	}
	if died, ok := msg.Headers[deathTimeHeader].(string); ok {
		l.Time, _ = time.Parse(time.RFC3339, died) // a malformed time is none
	}
	l.describeDeath()
	return l
}

func propertyTexts(msg *amqp.Delivery) map[string]string {
	texts := adapter.Properties(map[string]string{
		"content_type": msg.ContentType, "content_encoding": msg.ContentEncoding, "correlation_id": msg.CorrelationId,
		"reply_to": msg.ReplyTo, "type": msg.Type, "user_id": msg.UserId, "app_id": msg.AppId,
	})
	if msg.Priority != 0 {
		texts["priority"] = fmt.Sprint(msg.Priority)
	}
	if !msg.Timestamp.IsZero() {
		texts["timestamp"] = msg.Timestamp.UTC().Format(time.RFC3339)
	}
	return texts
}

func headerTexts(headers amqp.Table) map[string]string {
	texts := make(map[string]string, len(headers))
	for name, value := range headers {
		if !survivesRepublishing(name) && !adapter.DescribesDeadLetter(name) {
			continue
		}
		text, ok := exactText(value)
		if !ok && value != nil {
			text = fmt.Sprint(value)
		}
		texts[name] = text
	}
	return texts
}

// describeDeath fills in what the broker has recorded. The latest failure counts: a message may
// have expired from a retry queue since, or have inherited the headers of an earlier dead letter.
func (l *deadLetter) describeDeath() {
	deaths, _ := l.msg.Headers[deathsHeader].([]any) // the latest first
	for _, entry := range deaths {
		death, _ := entry.(amqp.Table)
		reason, _ := death["reason"].(string)
		failed := reason == "rejected" || reason == "delivery_limit"
		if failed || l.Origin == "" {
			l.Origin, _ = death["queue"].(string)
			l.Time, _ = death["time"].(time.Time)
			l.Error = reason
		}
		if failed {
			return
		}
	}
}

// republish returns the message for another queue, with its first route and these notes.
func (l *deadLetter) republish(queue string, notes ...adapter.Header) *outgoing {
	out := republish(l.msg, queue)
	out.noteRoute(routeBeforeDeath(l.msg))
	out.notes = append(out.notes, notes...)
	return out
}
