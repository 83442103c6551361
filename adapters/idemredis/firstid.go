package idemredis

import (
	"fmt"
	"maps"
	"slices"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem/internal/adapter"
)

// A redriven message is a new entry. The field adapter.FirstIDHeader has the id of its first one.

// takeFirstID returns the entry without that field, so that a handler can't pass it on, and the id
// under which the stream first had the message.
func takeFirstID(stream string, msg redis.XMessage) (_ redis.XMessage, id string) {
	value, ok := msg.Values[adapter.FirstIDHeader].(string)
	if !ok {
		return msg, msg.ID
	}
	msg.Values = maps.Clone(msg.Values)
	delete(msg.Values, adapter.FirstIDHeader)
	if id := adapter.DecodeFirstID(value, stream, content(msg)); id != "" {
		return msg, id
	}
	return msg, msg.ID
}

// withFirstID returns the publisher's fields, and the one that gives them this id in this stream.
// It adds readID unless that is empty.
func (e entry) withFirstID(stream, id, readID string) []string {
	e.fields = e.publisherFields()
	if readID != "" {
		e.fields = append(e.fields, adapter.ReadIDHeader, readID)
	}
	return append(e.fields, adapter.FirstIDHeader, adapter.EncodeFirstID(id, stream, content(e.message())))
}

// content stands for the body, which an entry doesn't have. Its checksum is stored in entries, so
// its format must never change. It covers idem-read-id, which earlier releases take for a publisher's field.
func content(msg redis.XMessage) (text []byte) {
	for _, name := range slices.Sorted(maps.Keys(msg.Values)) {
		if isPublisherField(name) || name == adapter.ReadIDHeader {
			value := fmt.Sprint(msg.Values[name])
			text = fmt.Appendf(text, "%d:%s%d:%s", len(name), name, len(value), value)
		}
	}
	return text
}
