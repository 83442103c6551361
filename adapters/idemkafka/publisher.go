package idemkafka

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
)

// Publisher is an [idemoutbox.Publisher] for Kafka. A message's Key becomes the record's key, its
// ID the header "idem-id", and its Topic also the header "idem-topic". An empty Body is an empty
// value, never a tombstone.
type Publisher struct {
	producer *producer
	hook     *adapter.Hook[kgo.Record] // a pointer keeps the type comparable
}

// NewPublisher returns a publisher that produces with client, which the caller closes. To keep
// the order of a key, the client's partitioner must go by keys, as the default does. If another
// client has written the topic so far, it must hash them as that one did: see docs/own-client.md.
//
// With kgo.LeaderAck, which is logged, a failover can lose confirmed messages. If the client is
// transactional, flushes manually or asks for no acks, the publisher sends messages one at a time
// over separate connections.
//
// A client of franz-go stays unable to write after its topic was deleted and made again, or after it
// has had the permission Write on no topic. The publisher then warns, and goes on with a client of
// its own. That one connects, partitions and compresses like the given one, but of its hooks has only
// OnProduceRecordBuffered and OnProduceRecordUnbuffered.
func NewPublisher(client *kgo.Client) *Publisher {
	p := &Publisher{producer: newProducer(client, nil), hook: new(adapter.Hook[kgo.Record])}
	if client != nil {
		p.producer.checkAcks()
	}
	return p
}

// WithHook sets a function that edits each record before it is sent, and returns p. Call it before
// the first Publish.
//
// The hook may change the topic, key, value, headers and timestamp, and the partition if the
// client's partitioner reads it. It runs for each attempt, possibly concurrently, and must replace
// the value instead of editing its bytes. An error or panic fails that message alone, which is
// retried unless the error is [idemoutbox.Permanent].
func (p *Publisher) WithHook(hook func(ctx context.Context, m idemoutbox.Message, out *kgo.Record) error) *Publisher {
	*p.hook = hook
	return p
}

// Publish returns one result for each message, nil if the broker has confirmed it. The error is
// permanent if the broker finds that message too large or invalid. A missing topic or permission
// is not permanent, and neither is a timestamp that the broker refuses.
func (p *Publisher) Publish(ctx context.Context, msgs []idemoutbox.Message) []error {
	if p.producer.client == nil {
		return slices.Repeat([]error{invalid("NewPublisher(nil): the client must not be nil")}, len(msgs))
	}
	records, results := make([]*kgo.Record, len(msgs)), make([]error, len(msgs))
	for i, m := range msgs {
		records[i] = outboxRecord(m)
		results[i] = p.hook.Call(ctx, m, records[i])
		carryOutboxID(records[i], m.Topic)
	}
	topicErrors := p.checkTopics(ctx, records)
	var ready []*kgo.Record
	var indexes []int // of those in records
	for i, r := range records {
		if results[i] == nil {
			results[i] = topicErrors[r.Topic]
		}
		if results[i] == nil {
			ready, indexes = append(ready, r), append(indexes, i)
		}
	}
	for i, err := range p.producer.produce(ctx, ready...) {
		results[indexes[i]] = err
	}
	for i, err := range results {
		if err != nil {
			results[i] = fmt.Errorf("idemkafka: publishing to %q: %w", records[i].Topic, err)
		}
		if isRefusal(err) {
			results[i] = idemoutbox.Permanent(results[i])
		}
	}
	return results
}

// topicName is Kafka's rule for names.
var topicName = regexp.MustCompile(`^[a-zA-Z0-9._-]{1,249}$`)

// checkTopics returns an error for each topic that is missing or impossible, so that the records
// for other topics needn't wait for it.
func (p *Publisher) checkTopics(ctx context.Context, records []*kgo.Record) map[string]error {
	byTopic := make(map[string]error)
	for _, r := range records {
		byTopic[r.Topic] = nil
	}
	var valid []string
	for topic := range byTopic {
		if topicName.MatchString(topic) {
			valid = append(valid, topic)
		} else {
			byTopic[topic] = fmt.Errorf("the name must match %v: %w", topicName, kerr.InvalidTopicException)
		}
	}
	maps.Copy(byTopic, p.producer.missingTopics(ctx, valid))
	return byTopic
}

func outboxRecord(m idemoutbox.Message) *kgo.Record {
	r := &kgo.Record{Topic: m.Topic, Value: m.Body, Headers: make([]kgo.RecordHeader, 0, len(m.Headers)+2)}
	if r.Value == nil {
		r.Value = []byte{}
	}
	if m.Key != "" {
		r.Key = []byte(m.Key)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		r.Headers = append(r.Headers, newHeader(name, m.Headers[name]))
	}
	r.Headers = append(r.Headers, newHeader(adapter.TopicHeader, m.Topic), newHeader(idemoutbox.IDHeader, m.ID))
	return r
}
