package idemkafka

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/adapter"
)

// origin is where a rejected record was.
type origin struct {
	place
	offset int64
}

// parseOrigin reads a text such as "orders/0@17", or else returns the zero origin. An offset that
// isn't a number is -1.
func parseOrigin(text string) origin {
	topic, rest, _ := strings.Cut(text, "/")
	digits, rest, ok := strings.Cut(rest, "@")
	number, err := strconv.ParseInt(digits, 10, 32)
	if !ok || err != nil || number < 0 || topic == "" {
		return origin{}
	}
	offset, err := strconv.ParseInt(rest, 10, 64)
	if err != nil {
		offset = -1
	}
	return origin{place{topic, int32(number)}, offset}
}

// originals finds the ids of dead letters without the header idem-first-id, as earlier releases
// wrote them. An id includes the timestamp, which only the rejected record has.
type originals struct {
	like   *kgo.Client
	topics map[string]*snapshot // nil for one that is missing or forbidden
}

func (o *originals) close() {
	for _, s := range o.topics {
		if s != nil {
			s.client.Close()
		}
	}
}

// withFirstID returns the dead letter with its first id and timestamp, if they can still be found.
func (o *originals) withFirstID(ctx context.Context, letter *kgo.Record, at origin) (*kgo.Record, error) {
	if at.topic == "" || header(letter, adapter.FirstIDHeader) != "" {
		return letter, nil
	}
	r, err := o.read(ctx, at)
	if err != nil && !isAnyOf(err, []error{kerr.TopicAuthorizationFailed, kerr.UnknownTopicOrPartition}) {
		return nil, fmt.Errorf("dead letter %s: looking up its id in %q: %w", letterID(letter), at.topic, err)
	}
	// A topic that was recreated has another record at the offset.
	if r == nil || r.Timestamp.After(letter.Timestamp) || !bytes.Equal(r.Key, letter.Key) || !bytes.Equal(r.Value, letter.Value) {
		return letter, nil
	}
	id, timestamp := firstArrival(r, at.topic)
	complete := *letter
	complete.Headers = append(slices.Clip(letter.Headers), id, timestamp)
	return &complete, nil
}

// read returns nil if the record is gone.
func (o *originals) read(ctx context.Context, at origin) (r *kgo.Record, err error) {
	s, known := o.topics[at.topic]
	if !known {
		s, err = takeSnapshot(ctx, o.like, at.topic)
		o.topics[at.topic] = s
	}
	holds := func(e extent) bool { return e.partition == at.number && e.from <= at.offset && at.offset < e.to }
	if s != nil && slices.ContainsFunc(s.extents, holds) {
		for r, err := range s.records(ctx, extent{at.number, span{at.offset, at.offset + 1}}) {
			return r, err
		}
	}
	return nil, err
}
