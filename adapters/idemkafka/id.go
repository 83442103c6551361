package idemkafka

import (
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/idreader"
)

// ID returns the id of the message that a record carries: the same one for each duplicate, and
// another one for each other message. So it isn't the record's key, which names a thing with many
// messages. Duplicates of a record with an empty id can't be found.
type ID func(*kgo.Record) (string, error)

// HeaderID returns an ID that is the value of a header, the last one with this key. A record
// without the header has no id; with [WithIDFrom] and [idemid.Header] it has the default id.
func HeaderID(key string) ID {
	return func(r *kgo.Record) (string, error) { return header(r, key), nil }
}

func (id ID) of(d *Delivery) (string, error) { return id(d.Record()) }

// WithID sets how records are identified. The default of [Run] is the header "idem-id", unless the
// header "idem-topic" shows that it was copied from another topic. Other records are identified by
// their first partition, offset and timestamp. That finds a redelivery and a redrive, but not a
// message that was produced twice.
func WithID(id ID) Option {
	return func(s *Source) {
		if id == nil {
			s.err = invalid("WithID(nil): the id function must not be nil")
		}
		s.id = id.of
	}
}

// WithIDFrom identifies records by their producer's id, such as [idemid.CloudEvents]. A record
// without one has the default id of [Run], which is logged once. The option also replaces the id
// that [New] was given.
func WithIDFrom(read idemid.Func) Option {
	return func(s *Source) {
		if read == nil {
			s.err = invalid("WithIDFrom(nil): the function must not be nil")
		}
		reader := idreader.New(read)
		s.id = func(d *Delivery) (string, error) {
			return reader.ID(idemid.Message{Header: d.Header, Body: d.record.Value}, d.defaultID, s.logger, d.part.topic)
		}
	}
}

// WithOutboxID identifies records only by the header "idem-id", which [Publisher] writes, whichever
// topic they were published to. Use it for a mirrored topic. Behind a stream processor that copies
// the header to several records, all but one of them would be skipped.
//
// Without this option, a consumer ignores "idem-id" if the header "idem-topic" names another topic. So
// a mirror whose topic has another name needs the option, and a processor that sets a new "idem-id"
// must remove "idem-topic".
//
// Of several options for the id, only the last applies, and with this one a record without the header has no
// id. If a renamed mirror also has other producers' records, pass only [WithIDFrom], with
// idemid.First(idemid.Header("idem-id"), theirs).
//
// The topic is part of every record's identity. If a consumer fails over to a mirror whose topic has
// another name, handled records run again there.
func WithOutboxID() Option { return WithID(HeaderID(idemoutbox.IDHeader)) }

// Identity returns the id, with the topic as its destination.
func (d *Delivery) Identity() (idem.Identity, error) {
	if d.source.id == nil {
		return idem.IDAt(d.defaultID(), d.part.topic), nil
	}
	id, err := d.source.id(d)
	if err != nil {
		return idem.Identity{}, fmt.Errorf("idemkafka: id of %v: %w", d, err)
	}
	return idem.IDAt(id, d.part.topic), nil
}

func (d *Delivery) defaultID() string {
	r, topic := d.record, d.part.topic
	if id := header(r, idemoutbox.IDHeader); id != "" {
		if !inheritsID(r, topic) {
			return id
		}
		d.warnOfInheritedID()
	}
	return d.positionID()
}

func (d *Delivery) positionID() string {
	r, topic := d.record, d.part.topic
	// A position from another topic keeps that topic's name, since this one may have the same.
	if first := firstPosition(r, topic); first != "" {
		return strings.TrimPrefix(first, topic+"/")
	}
	return position(r)
}

// inheritsID reports whether the idem-id of a record in this topic was published to another one.
func inheritsID(r *kgo.Record, topic string) bool {
	published := headerBytes(r, adapter.TopicHeader)
	return len(published) > 0 && string(published) != topic
}

func (d *Delivery) warnOfInheritedID() {
	if _, warned := d.source.inheritingTopics.LoadOrStore(d.part.topic, true); !warned {
		d.source.log(slog.LevelWarn, "idemkafka: ignoring an idem-id from another topic",
			"topic", d.part.topic, "published_to", d.Header(adapter.TopicHeader),
			"hint", "such records are identified by their offset; if the topic is a mirror, use WithOutboxID")
	}
}

// position has the timestamp because a topic that is recreated or truncated reuses offsets.
// Stores keep these ids, so the format must not change.
func position(r *kgo.Record) string {
	id := strconv.AppendInt(make([]byte, 0, 64), int64(r.Partition), 10)
	id = strconv.AppendInt(append(id, '@'), r.Offset, 10)
	id = strconv.AppendInt(append(id, '/'), r.Timestamp.UnixMilli(), 10)
	return string(id)
}

// firstPosition returns the topic and position that a record had before it was redriven to this
// topic, as in "orders/0@17/1700000000000". It returns "" for any other record.
func firstPosition(r *kgo.Record, topic string) string {
	return adapter.DecodeFirstID(header(r, adapter.FirstIDHeader), topic, r.Value)
}
