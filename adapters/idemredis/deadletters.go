package idemredis

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/redact"
)

// redrivePage is how many dead letters a list, redrive or discard has in memory.
const redrivePage = 32

// ErrNoDeadLetterStream is wrapped by the error of a list, redrive or discard whose stream of dead letters
// doesn't exist. The first dead letter creates that stream.
var ErrNoDeadLetterStream = errors.New("the dead-letter stream doesn't exist: its name is wrong, or nothing has been rejected yet")

// DeadLetters lists, redrives and discards the entries in the stream of [WithDeadLetterStream].
type DeadLetters struct {
	writer
	from, to string
}

var _ idemdlq.Queue = (*DeadLetters)(nil)

// NewDeadLetters returns the dead letters of the stream from. A redrive moves them to the stream to,
// which must exist. For a list or a discard, to may be empty.
func NewDeadLetters(client redis.UniversalClient, from, to string) *DeadLetters {
	return &DeadLetters{writer: writer{client: client}, from: from, to: to}
}

// WithWait makes a redrive keep each dead letter until so many replicas have its new entry, as
// [WithWait] does for a rejection. A move in one script needs no wait, since a failover undoes all
// of it or nothing. WithWait returns l, and must be called before l is used.
func (l *DeadLetters) WithWait(replicas int, timeout time.Duration) *DeadLetters {
	l.wait = replication{replicas, timeout}
	return l
}

// List yields the dead letters that the filter selects, oldest first, and changes nothing. A letter's
// ID is its entry id. Its Body is the field [BodyField], and its Headers are the other fields.
func (l *DeadLetters) List(ctx context.Context, filter idemdlq.Filter) iter.Seq2[idemdlq.Letter, error] {
	return func(yield func(idemdlq.Letter, error) bool) {
		listed := 0
		err := l.validate(filter)
		if err == nil {
			err = l.scan(ctx, filter, func(_ entry, letter idemdlq.Letter) (bool, error) {
				listed++
				return yield(letter, nil) && !filter.LimitReached(listed), nil
			})
		}
		if err != nil {
			yield(idemdlq.Letter{}, fmt.Errorf("idemredis: listing %q: %w", l.from, redact.RedisAddr(err)))
		}
	}
}

func (l *DeadLetters) validate(filter idemdlq.Filter) error {
	if l.client == nil || l.from == "" {
		return fmt.Errorf("%w: needs a client and the name of the dead-letter stream", idem.ErrInvalidOption)
	}
	return errors.Join(filter.Validate(), l.wait.validate())
}

// scan visits the matching dead letters that exist now, until visit returns false or an error.
func (l *DeadLetters) scan(ctx context.Context, filter idemdlq.Filter, visit func(entry, idemdlq.Letter) (more bool, _ error)) error {
	newest, err := l.client.XRevRangeN(ctx, l.from, "+", "-", 1).Result()
	if err != nil {
		return err
	}
	if len(newest) == 0 {
		return l.checkExists(ctx, l.from, ErrNoDeadLetterStream)
	}
	for first := "-"; ; {
		page, err := readEntries(ctx, l.client, l.from, first, newest[0].ID, redrivePage)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, e := range page {
			if letter := e.letter(); filter.Match(letter) {
				if more, err := visit(e, letter); !more || err != nil {
					return err
				}
			}
		}
		first = "(" + page[len(page)-1].id
	}
}

// checkExists returns missing if there is no such stream. A user whose ACL doesn't allow EXISTS goes
// without the check.
func (l *DeadLetters) checkExists(ctx context.Context, stream string, missing error) error {
	found, err := l.client.Exists(ctx, stream).Result()
	switch {
	case isDenied(err):
		return nil
	case err == nil && found == 0:
		return missing
	}
	return err
}

func (e entry) letter() idemdlq.Letter {
	fields := e.byName()
	body := fields[BodyField]
	delete(fields, BodyField)
	letter := adapter.NewLetter(e.id, fields, []byte(body))
	letter.Time = timeOfEntry(e.id)
	return letter
}
