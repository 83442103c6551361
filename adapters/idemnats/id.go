package idemnats

import (
	"cmp"
	"fmt"
	"slices"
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
// headers to the messages that they derive. A publisher's id also holds for the same data on another
// subject, where a mirror or source may put it.
func bindID(msg *nats.Msg, subject string) {
	publishersID := msg.Header.Get(msgIDHeader)
	if id := cmp.Or(publishersID, msg.Header.Get(positionHeader)); id != "" {
		msg.Header.Set(adapter.FirstIDHeader, adapter.EncodeFirstID(id, subject, nil))
	}
	if publishersID != "" && len(msg.Data) > 0 {
		msg.Header.Add(adapter.FirstIDHeader, adapter.EncodeFirstID(publishersID, "", msg.Data))
	}
}

// isInherited reports whether bindID has written the headers of msg for another message.
func isInherited(msg jetstream.Msg) bool {
	bindings := msg.Headers().Values(adapter.FirstIDHeader)
	return len(bindings) > 0 && !slices.ContainsFunc(bindings, func(binding string) bool {
		return adapter.DecodeFirstID(binding, msg.Subject(), nil) != "" || adapter.DecodeFirstID(binding, "", msg.Data()) != ""
	})
}

// restoreID gives a redriven message the headers that it was published with, so that a handler that
// forwards them passes on no id of ours. It returns the message's first position, if that is its id.
func restoreID(msg jetstream.Msg) (firstPosition string) {
	header := msg.Headers()
	if header.Get(jetstream.MsgIDHeader) != "" {
		return ""
	}
	id, firstPosition, inherited := header.Get(msgIDHeader), header.Get(positionHeader), isInherited(msg)
	header.Del(msgIDHeader)
	header.Del(positionHeader)
	header.Del(adapter.FirstIDHeader)
	if inherited {
		return ""
	}
	if id != "" {
		header.Set(jetstream.MsgIDHeader, id)
	}
	return firstPosition
}
