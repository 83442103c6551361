package idemsqs

import (
	"context"
	"strconv"

	"github.com/idem-go/idem/internal/adapter"
)

// shortErrorText is how many bytes of its error a dead letter gets if the whole doesn't fit.
const shortErrorText = 100

// sendDeadLetter sends the message with as much of an explanation as SQS takes. It finds that out
// by trying, since reading the queue's size limit would need another IAM permission.
func (d *Delivery) sendDeadLetter(ctx context.Context, cause error, readID string) error {
	// The message isn't extended during this call. It must still be here for another attempt.
	ctx, cancel := context.WithTimeout(ctx, d.source.visibility/2)
	defer cancel()
	var (
		reason     = adapter.Header{Name: adapter.ErrorHeader, Value: adapter.ErrorText(cause)}
		short      = adapter.Header{Name: adapter.ErrorHeader, Value: adapter.Shorten(reason.Value, shortErrorText)}
		origin     = adapter.Header{Name: adapter.OriginHeader, Value: d.source.name + "/" + d.firstID}
		deliveries = adapter.Header{Name: adapter.DeliveriesHeader, Value: strconv.Itoa(d.deliveries())}
		err        error
	)
	explanations := [][]adapter.Header{
		{reason, origin, deliveries, {Name: adapter.ReadIDHeader, Value: readID}}, {reason, origin, deliveries}, {short, origin}, nil,
	}
	if readID == "" {
		explanations = explanations[1:]
	}
	for _, explanation := range explanations {
		in := forwarded(d.msg, d.source.deadLetters)
		for _, h := range explanation {
			if h.Value != "" && len(in.MessageAttributes) < maxAttributes {
				in.MessageAttributes[h.Name] = stringAttribute(h.Value)
			}
		}
		_, err = d.source.queue.client.SendMessage(ctx, in)
		if !isBadMessage(err) {
			break
		}
	}
	return err
}
