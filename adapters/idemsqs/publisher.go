package idemsqs

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
)

// publishRequests is how many requests a call of Publish has in flight: as many as the SDK keeps
// connections by default.
const publishRequests = 10

// Publisher sends the messages of an outbox to SQS. It is an [idemoutbox.Publisher].
//
// The Topic of a message is the URL of a queue, and its Headers become attributes. The ID is in
// the attribute [idemoutbox.IDHeader], which [WithOutboxID] reads. In a FIFO queue the ID is the
// MessageDeduplicationId too, and the Key is the MessageGroupId. A standard queue keeps no order;
// there the Key is in the attribute [idemoutbox.KeyHeader].
//
// MessageDeduplicationId and MessageGroupId take up to 128 ASCII letters, digits and punctuation
// marks. They get the SHA-256 of any other text, and such a Key is in the attribute too. Without a
// Key, the ID is the MessageGroupId.
type Publisher struct {
	client *sqs.Client
	hook   *adapter.Hook[types.SendMessageBatchRequestEntry] // a pointer keeps Publisher comparable
}

// NewPublisher returns a Publisher. It needs the IAM permission sqs:SendMessage, and no closing.
func NewPublisher(client *sqs.Client) *Publisher { return &Publisher{client: client} }

// WithHook sets a function that edits each entry before it is checked and sent, and returns p. Call
// it before the first use of p. The Publisher sets the entry's Id afterwards.
//
// The hook may run concurrently, and must not change m. Its error or panic fails that message alone,
// which is retried unless the error is [idemoutbox.Permanent].
func (p *Publisher) WithHook(hook func(ctx context.Context, m idemoutbox.Message, out *types.SendMessageBatchRequestEntry) error) *Publisher {
	p.hook = (*adapter.Hook[types.SendMessageBatchRequestEntry])(&hook)
	return p
}

// sendBatch is the messages of one request.
type sendBatch struct {
	queueURL string
	entries  []types.SendMessageBatchRequestEntry
	indexes  []int // of the entries, in the argument of Publish
	size     int
}

// Publish sends up to ten messages in each request, and returns a result for each. The error is
// [idemoutbox.Permanent] for a message that SQS can't carry: one that is too large, whose body is
// empty or not text, or whose headers are too many or can't be attributes.
//
// A body or header must be UTF-8 and not empty, and have only characters that XML allows, so no
// NUL. A message has at most 10 attributes and 1 MiB. A missing queue or permission is not
// permanent.
func (p *Publisher) Publish(ctx context.Context, msgs []idemoutbox.Message) []error {
	if p.client == nil {
		return slices.Repeat([]error{errors.New("idemsqs: NewPublisher: the client is nil")}, len(msgs))
	}
	batches, results := p.packBatches(ctx, msgs)
	semaphore := make(chan struct{}, publishRequests)
	concurrently(batches, func(b *sendBatch) {
		semaphore <- struct{}{}
		defer func() { <-semaphore }()
		for i, err := range p.send(ctx, b.queueURL, b.entries) {
			if isBadMessage(err) {
				err = idemoutbox.Permanent(err)
			}
			results[b.indexes[i]] = err
		}
	})
	for i, err := range results {
		if err != nil {
			results[i] = fmt.Errorf("idemsqs: publishing message %q to %s: %w", msgs[i].ID, path.Base(msgs[i].Topic), err)
		}
	}
	return results
}

// packBatches returns the requests for msgs, and the errors of those that are in none.
func (p *Publisher) packBatches(ctx context.Context, msgs []idemoutbox.Message) (batches []*sendBatch, errs []error) {
	errs = make([]error, len(msgs))
	open := make(map[string]*sendBatch) // by queue
	for i, m := range msgs {
		entry, err := p.encode(ctx, m)
		if err != nil {
			errs[i] = err
			continue
		}
		b, size := open[m.Topic], entrySize(entry)
		if b == nil || len(b.entries) == maxBatch || b.size+size > maxMessageSize {
			b = &sendBatch{queueURL: m.Topic}
			open[m.Topic] = b
			batches = append(batches, b)
		}
		b.entries = append(b.entries, entry)
		b.indexes = append(b.indexes, i)
		b.size += size
	}
	return batches, errs
}

func (p *Publisher) encode(ctx context.Context, m idemoutbox.Message) (types.SendMessageBatchRequestEntry, error) {
	entry := newEntry(m)
	if p.hook != nil {
		if err := p.hook.Call(ctx, m, &entry); err != nil {
			return entry, err
		}
	}
	return entry, idemoutbox.Permanent(checkEntry(entry))
}

func (p *Publisher) send(ctx context.Context, queueURL string, entries []types.SendMessageBatchRequestEntry) []error {
	for i := range entries {
		entries[i].Id = entryID(i)
	}
	out, err := p.client.SendMessageBatch(ctx, &sqs.SendMessageBatchInput{QueueUrl: &queueURL, Entries: entries})
	switch {
	case err == nil:
		id := func(e types.SendMessageBatchResultEntry) *string { return e.Id }
		return entryErrors(len(entries), out.Successful, id, out.Failed)
	case isBadMessage(err) && len(entries) > 1: // find out which, so that no other is parked
		half := len(entries) / 2
		return append(p.send(ctx, queueURL, entries[:half]), p.send(ctx, queueURL, entries[half:])...)
	default:
		return slices.Repeat([]error{err}, len(entries))
	}
}
