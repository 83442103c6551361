package idemsqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/adapter"
)

// Redrive moves all dead letters in the queue at fromURL to the queue at toURL, as
// [DeadLetters.Redrive] does.
func Redrive(ctx context.Context, client *sqs.Client, fromURL, toURL string) (moved int, err error) {
	return NewDeadLetters(client, fromURL, toURL).Redrive(ctx, idemdlq.Filter{}, nil)
}

// Redrive moves the dead letters that the filter selects, and returns how many it has moved. It
// leaves dead letters that arrive meanwhile, so it ends even if the messages fail again.
//
// A message keeps its body, group, trace header and attributes, except for those that describe a
// dead letter. It gets a new MessageId and MessageDeduplicationId; if there is room, the attribute
// idem-first-id keeps its id for [Run]. It is deleted only after SQS has confirmed it, so a failure
// in between leaves it in both queues.
//
// A message that the other queue refuses stays, in a FIFO queue with the rest of its group.
// Redrive moves the others and returns that error. Any other error ends it at once.
//
// If a response of SQS is lost, its dead letters stay hidden for 200 seconds, in a FIFO queue with the
// rest of their groups. If that may have happened, Redrive logs a warning to [log/slog.Default], which
// says when to look again.
//
// There is room for idem-first-id if the message has at most 8 attributes of its own, and is about
// 300 bytes below the size limit. An id in an attribute or the body always stays the same.
func (l *DeadLetters) Redrive(ctx context.Context, filter idemdlq.Filter, progress func(idemdlq.Letter)) (moved int, err error) {
	if l.fromURL == "" || l.toURL == "" || l.fromURL == l.toURL || isFIFO(l.fromURL) != isFIFO(l.toURL) {
		return 0, fmt.Errorf("%w: idemsqs.Redrive from %q to %q: must be the URLs of two queues of the same kind, standard or FIFO",
			idem.ErrInvalidOption, l.fromURL, l.toURL)
	}
	if err := l.validate(filter); err != nil {
		return 0, fmt.Errorf("idemsqs: Redrive: %w", err)
	}
	progress, notFound := adapter.TrackIDs(filter, progress)
	r := &redrive{scan: l.newScan(filter), toURL: l.toURL, progress: progress, stuck: make(map[string]bool)}
	if err := r.run(ctx); err != nil {
		return r.moved, fmt.Errorf("idemsqs: Redrive from %s to %s: %w", path.Base(l.fromURL), path.Base(l.toURL), err)
	}
	return r.moved, notFound()
}

// redrive is one call of Redrive.
type redrive struct {
	scan     *scan
	toURL    string
	progress func(idemdlq.Letter)

	moved   int
	refusal error           // the first of a single message
	stuck   map[string]bool // the keys of the sequences that have a refused message
}

// sequence is a part of a response whose order has to be kept.
type sequence struct {
	key   string
	msgs  []types.Message
	moved int
	err   error // of the first message that stays
}

func (r *redrive) run(ctx context.Context) (err error) {
	if r.scan.filter.Selective() {
		if err := r.scan.prepareToSkip(ctx); err != nil {
			return err
		}
	}
	defer func() { err = errors.Join(r.refusal, err, r.scan.release(ctx)) }()
	for {
		msgs, err := r.scan.next(ctx)
		if len(msgs) == 0 {
			return err
		}
		r.scan.awaitCutoff(ctx)
		sequences := r.split(msgs)
		concurrently(sequences, func(s *sequence) { r.moveInOrder(ctx, s) })
		for _, s := range sequences {
			err = cmp.Or(err, r.record(s))
		}
		if err != nil {
			return err
		}
	}
}

func (r *redrive) split(msgs []types.Message) (sequences []*sequence) {
	byKey := make(map[string]*sequence)
	for _, msg := range msgs {
		key := messageID(msg)
		if isFIFO(r.toURL) {
			key = groupID(msg)
		}
		if r.stuck[key] {
			continue
		}
		if byKey[key] == nil {
			byKey[key] = &sequence{key: key}
			sequences = append(sequences, byKey[key])
		}
		byKey[key].msgs = append(byKey[key].msgs, msg)
	}
	return sequences
}

func (r *redrive) moveInOrder(ctx context.Context, s *sequence) {
	for _, msg := range s.msgs {
		if err := r.move(ctx, msg); err != nil {
			s.err = fmt.Errorf("message %s: %w", messageID(msg), err)
			return
		}
		s.moved++
	}
}

// record counts what was moved. It returns an error that ends the redrive.
func (r *redrive) record(s *sequence) error {
	for _, msg := range s.msgs[:s.moved] {
		r.scan.deleted(msg)
		r.moved++
		r.progress(newLetter(msg))
	}
	if isBadMessage(s.err) {
		r.refusal, r.stuck[s.key] = cmp.Or(r.refusal, s.err), true
		return nil
	}
	return s.err
}

// move, once begun, isn't cancelled with ctx, which could leave the message in both queues.
func (r *redrive) move(ctx context.Context, msg types.Message) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	if err := r.send(ctx, msg); err != nil {
		return err
	}
	return r.scan.queue.delete(ctx, msg.ReceiptHandle)
}

// send sends a message with its first id, or without if that doesn't fit.
func (r *redrive) send(ctx context.Context, msg types.Message) error {
	client := r.scan.queue.client
	if in := forwarded(msg, r.toURL); len(in.MessageAttributes) < maxAttributes {
		in.MessageAttributes[adapter.FirstIDHeader] = firstIDAttribute(deadLetterFirstID(msg, r.scan.queue.url, r.toURL), msg, r.toURL)
		if _, err := client.SendMessage(ctx, in); !isBadMessage(err) {
			return err
		}
	}
	_, err := client.SendMessage(ctx, forwarded(msg, r.toURL))
	return err
}
