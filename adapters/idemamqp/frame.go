package idemamqp

import (
	"cmp"
	"fmt"
	"math"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Sizes in AMQP 0-9-1, in bytes. The properties of a message, with its headers, travel in one frame.
const (
	maxShortString = 255 // names, routing keys and ids
	frameOverhead  = 22  // the frame's envelope, class, weight, body size and property flags
	lengthSize     = 4   // before a long string, array or table
	headerOverhead = 2 + lengthSize
)

// checkEncodable returns an error for a message whose publishing would break the connection.
func checkEncodable(msg *outgoing, frameSize int) error {
	for _, field := range [...]struct{ what, value string }{
		{"the exchange", msg.Exchange}, {"the routing key", msg.RoutingKey}, {"the id", msg.MessageId},
		{"the ContentType", msg.ContentType}, {"the ContentEncoding", msg.ContentEncoding},
		{"the CorrelationId", msg.CorrelationId}, {"the ReplyTo", msg.ReplyTo}, {"the Expiration", msg.Expiration},
		{"the Type", msg.Type}, {"the UserId", msg.UserId}, {"the AppId", msg.AppId},
	} {
		if err := checkShortString(field.what, field.value); err != nil {
			return err
		}
	}
	if err := checkHeaderNames(msg.Headers); err != nil {
		return err
	}
	if room := headerRoom(&msg.Publishing.Publishing, frameSize); room < 0 {
		return fmt.Errorf("the headers and properties have %d bytes; the limit is %d (frame_max)", frameSize-room, frameSize)
	}
	return msg.Headers.Validate()
}

// checkHeaderNames checks the names in a table, and in the tables inside it.
func checkHeaderNames(value any) (err error) {
	switch v := value.(type) {
	case amqp.Table:
		for name, field := range v {
			err = cmp.Or(err, checkShortString("the header name", name), checkHeaderNames(field))
		}
	case []any:
		for _, element := range v {
			err = cmp.Or(err, checkHeaderNames(element))
		}
	}
	return err
}

func checkShortString(what, value string) error {
	if len(value) > maxShortString {
		return fmt.Errorf("%s that starts with %.64q has %d bytes; the limit is %d", what, value, len(value), maxShortString)
	}
	return nil
}

// headerRoom returns how many bytes are left in the frame of msg's properties.
func headerRoom(msg *amqp.Publishing, frameSize int) int {
	if frameSize == 0 { // no limit
		return math.MaxInt32
	}
	size := frameOverhead + valueSize(msg.Headers)
	for _, text := range []string{
		msg.ContentType, msg.ContentEncoding, msg.CorrelationId, msg.ReplyTo, msg.Expiration,
		msg.MessageId, msg.Type, msg.UserId, msg.AppId,
	} {
		if text != "" {
			size += 1 + len(text)
		}
	}
	for _, octet := range []uint8{msg.DeliveryMode, msg.Priority} {
		if octet != 0 {
			size++
		}
	}
	if !msg.Timestamp.IsZero() {
		size += valueSize(msg.Timestamp)
	}
	return frameSize - size
}

// valueSize returns the encoded size of a value in a table, without the byte for its type.
func valueSize(value any) int {
	switch v := value.(type) {
	case nil:
		return 0
	case bool, int8, uint8:
		return 1
	case int16, uint16:
		return 2
	case int32, uint32, float32:
		return 4
	case amqp.Decimal:
		return 5
	case string:
		return lengthSize + len(v)
	case []byte:
		return lengthSize + len(v)
	case []any:
		size := lengthSize
		for _, element := range v {
			size += 1 + valueSize(element)
		}
		return size
	case amqp.Table:
		size := lengthSize
		for name, field := range v {
			size += 1 + len(name) + 1 + valueSize(field)
		}
		return size
	default:
		return 8
	}
}
