package idemnats

import (
	"cmp"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem/internal/adapter"
)

// The headers that carry a message's id through the dead letters and back. Within the stream's
// duplicate window Nats-Msg-Id can't, since the stream would drop the redriven message.
const (
	msgIDHeader    = "idem-msg-id"   // no longer than Nats-Msg-Id, so it always fits
	positionHeader = "idem-position" // for a message without Nats-Msg-Id
)

func defaultID(d *Delivery) (string, error) { return messageID(d.Msg()), nil }

// messageID returns the publisher's id, or else the message's position.
func messageID(msg jetstream.Msg) string {
	if id := msg.Headers().Get(jetstream.MsgIDHeader); id != "" {
		return id
	}
	if m, ok := msg.(message); ok && m.d.firstPosition != "" {
		return m.d.firstPosition
	}
	meta, err := msg.Metadata()
	if err != nil {
		return ""
	}
	return position(meta)
}

// position identifies a message within its stream. The time is a part of it, since a stream that
// was deleted and created again counts from 1 again.
func position(meta *jetstream.MsgMetadata) string {
	return fmt.Sprintf("%d@%s", meta.Sequence.Stream, meta.Timestamp.UTC().Format(time.RFC3339Nano))
}

// bindID limits the id of a redriven message to its subject, since other consumers may copy the
// headers to the messages that they derive. It leaves out the data, which HeadersOnly removes.
func bindID(header nats.Header, subject string) {
	if id := cmp.Or(header.Get(msgIDHeader), header.Get(positionHeader)); id != "" {
		header.Set(adapter.FirstIDHeader, adapter.EncodeFirstID(id, subject, nil))
	}
}

// restoreID gives a redriven message the headers that it was published with, so that a handler that
// forwards them passes on no id of ours. It returns the message's first position, if that is its id.
func restoreID(header nats.Header, subject string) (firstPosition string) {
	if header.Get(jetstream.MsgIDHeader) != "" {
		return ""
	}
	id, firstPosition, binding := header.Get(msgIDHeader), header.Get(positionHeader), header.Get(adapter.FirstIDHeader)
	header.Del(msgIDHeader)
	header.Del(positionHeader)
	header.Del(adapter.FirstIDHeader)
	if binding != "" && adapter.DecodeFirstID(binding, subject, nil) == "" {
		return ""
	}
	if id != "" {
		header.Set(jetstream.MsgIDHeader, id)
	}
	return firstPosition
}
