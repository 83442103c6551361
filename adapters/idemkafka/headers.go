package idemkafka

import (
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/adapter"
)

// timestampHeader keeps a record's first timestamp, in Unix milliseconds, through dead letter and
// redrive. The new records can't have that timestamp: retention might delete them at once.
const timestampHeader = "idem-timestamp"

func unixMilli(r *kgo.Record) string { return strconv.FormatInt(r.Timestamp.UnixMilli(), 10) }

func header(r *kgo.Record, key string) string { return string(headerBytes(r, key)) }

// headerBytes returns the value of the last header with this key.
func headerBytes(r *kgo.Record, key string) []byte {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			return h.Value
		}
	}
	return nil
}

func newHeader(key, value string) kgo.RecordHeader {
	return kgo.RecordHeader{Key: key, Value: []byte(value)}
}

// forward returns a record's content for another topic, with these headers in place of those that
// earlier rejections have added.
func forward(r *kgo.Record, topic string, added ...kgo.RecordHeader) *kgo.Record {
	headers := slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool {
		return adapter.DescribesDeadLetter(h.Key) || h.Key == adapter.FirstIDHeader || h.Key == timestampHeader
	})
	return &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value, Headers: append(headers, added...)}
}

// carryOutboxID makes an idem-id that was published to the topic from count in the record's topic.
func carryOutboxID(r *kgo.Record, from string) {
	for i, h := range r.Headers {
		if h.Key == adapter.TopicHeader && string(h.Value) == from && r.Topic != from {
			r.Headers[i] = newHeader(h.Key, r.Topic)
		}
	}
}
