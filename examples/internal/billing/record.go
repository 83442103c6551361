package billing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
)

// Five attempts last 1.5 seconds. They are few because a failing record stops the whole loop, so
// return an idem.Transient error for each outage.
const maxAttempts = 5

// Record is a Kafka record.
type Record struct {
	Topic      string
	Partition  int
	Offset     int64
	Key, Value []byte
	Headers    map[string]string
}

func (r Record) String() string { return fmt.Sprintf("%s/%d@%d", r.Topic, r.Partition, r.Offset) }

// Handler reports whether the record's offset may be committed. It returns false only after ctx
// has ended. Then stop, since the commit of a later offset would cover this one too.
type Handler func(ctx context.Context, r Record) bool

// handle returns true once the record is billed or is a dead letter.
func (s *service) handle(ctx context.Context, r Record) bool {
	attempts := 0
	var poison error
	done := Retry(ctx, r, func() error {
		err := s.bill(ctx, r)
		if err == nil || idem.IsTransient(err) { // an outage uses no attempt
			return err
		}
		attempts++
		if attempts < maxAttempts && !errors.Is(err, errInvalid) && !errors.Is(err, idemstore.ErrMismatch) {
			return err
		}
		poison = err
		return nil
	})
	if poison == nil {
		return done
	}
	slog.Error("moving a record to the dead letters", "record", r.String(), "error", poison)
	return Retry(ctx, r, func() error { return s.deadLetter(ctx, r, poison) })
}

// deadLetter adds the headers that the idem command reads.
func (s *service) deadLetter(ctx context.Context, r Record, cause error) error {
	letter := idemoutbox.Message{Topic: r.Topic + ".dead", Key: string(r.Key), Body: r.Value, Headers: map[string]string{}}
	maps.Copy(letter.Headers, r.Headers)
	letter.Headers["idem-origin"], letter.Headers["idem-error"] = r.String(), fmt.Sprintf("%.500v", cause)
	return s.publisher.Publish(ctx, []idemoutbox.Message{letter})[0]
}

// Retry calls try, with a backoff, until it succeeds. It reports false if ctx ends first.
func Retry(ctx context.Context, r Record, try func() error) bool {
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 10*time.Second) {
		err := try()
		if err == nil {
			return true
		}
		slog.Warn("a record isn't handled yet", "record", r.String(), "error", err)
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return false
		}
	}
}

// Publisher makes an outbox's publisher of send, which returns nil once the broker has confirmed
// the message. The calls are concurrent, so the client can batch them, and each has its own result.
func Publisher(send func(context.Context, idemoutbox.Message) error) idemoutbox.Publisher {
	return idemoutbox.PublisherFunc(func(ctx context.Context, msgs []idemoutbox.Message) []error {
		results := make([]error, len(msgs))
		var sends sync.WaitGroup
		for i, m := range msgs {
			sends.Go(func() { results[i] = send(ctx, m) })
		}
		sends.Wait()
		return results
	})
}
