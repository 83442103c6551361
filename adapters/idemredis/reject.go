package idemredis

import (
	"context"
	"errors"
	"log/slog"
	"strconv"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
)

var errNoDeadLetters = errors.New("there is no WithDeadLetterStream")

// HasDeadLetters reports whether there is a stream of [WithDeadLetterStream].
func (d *Delivery) HasDeadLetters() bool { return d.source.deadLetters != "" }

// Reject moves the message to the stream of [WithDeadLetterStream]. It returns an error if
// there is none.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	var reason string
	if cause != nil {
		reason = cause.Error()
	}
	readID := adapter.ReadID(d.Identity, d.firstID, d.Header(idemoutbox.IDHeader))
	return d.settle(ctx, idem.Reject, func(ctx context.Context) error {
		switch {
		case !d.HasDeadLetters():
			return errNoDeadLetters
		case d.Lost():
			return errClaimed
		}
		// Two calls, since in a cluster the streams may be on different nodes.
		if err := adapter.Call(ctx, func() error { return d.addDeadLetter(ctx, reason, readID) }); err != nil {
			return err
		}
		return d.ack(ctx)
	})
}

func (d *Delivery) addDeadLetter(ctx context.Context, reason, readID string) error {
	if d.deadLettered.Load() {
		return nil
	}
	s := d.source
	original, err := d.storedEntry(ctx)
	if err != nil {
		return err
	}
	fields := append(original.withFirstID(s.stream, d.firstID, readID),
		adapter.OriginHeader, s.name()+"@"+d.msg.ID,
		adapter.DeliveriesHeader, strconv.FormatInt(d.count, 10))
	if reason != "" {
		fields = append(fields, adapter.ErrorHeader, reason)
	}
	if err := s.addOne(ctx, &redis.XAddArgs{Stream: s.deadLetters, Values: fields}); err != nil {
		return err
	}
	d.deadLettered.Store(true)
	return nil
}

// storedEntry reads the entry again, for its exact fields. If it is deleted, or the user's ACL
// doesn't allow XRANGE, there are only those of Msg.
func (d *Delivery) storedEntry(ctx context.Context) (entry, error) {
	stored, err := readEntries(ctx, d.source.client, d.source.stream, d.msg.ID, d.msg.ID, 1)
	if err != nil && !isDenied(err) {
		return entry{}, err
	}
	if len(stored) == 0 || d.deleted.Load() { // a stream that was made anew may have the id again
		return entryOf(d.msg), nil
	}
	return stored[0], nil
}

// abandonDeleted ends an unhandled delivery whose entry is deleted. It becomes a dead letter, if
// there is a stream for them.
func (d *Delivery) abandonDeleted() {
	s := d.source
	ctx, cancel := s.callContext()
	defer cancel()
	if err := d.Reject(ctx, errDeleted); err != nil {
		s.log(ctx, slog.LevelError, "idemredis: an unhandled entry was trimmed or deleted, and is lost", "entry", d.msg.ID, "error", err)
		return
	}
	s.log(ctx, slog.LevelError, "idemredis: an unhandled entry was trimmed or deleted, and is now a dead letter", "entry", d.msg.ID)
}
