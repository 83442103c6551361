package idemredis

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/redact"
)

// Delivery is one arrival of a message. An XACK of your own isn't noticed at once: call
// [Delivery.Ack].
type Delivery struct {
	source       *source
	msg          redis.XMessage
	firstID      string // of the entry, or of its first one if the message was redriven
	count        int64  // of the entry's deliveries, this one included
	deadline     adapter.Deadline
	deleted      atomic.Bool // the message exists only in this process
	deadLettered atomic.Bool // of a rejection only the ack is left
}

var _ interface {
	idem.Delivery
	idem.DeadLetterer
	idem.DoneListener
	idem.Extender
	idem.HeaderGetter
	idem.LastReporter
	idem.RedeliveryReporter
	idem.DeliveryCountReporter
	idem.SystemNamer
} = (*Delivery)(nil)

// NewDelivery returns a delivery to test a handler with. It needs no server: [Delivery.Settled]
// returns what the handler did. Use strings as values, as Redis does. Of the options only those
// for the id have an effect.
func NewDelivery(stream, group string, msg redis.XMessage, opts ...Option) *Delivery {
	msg, firstID := takeFirstID(stream, msg)
	return &Delivery{source: newSource(nil, stream, group, opts), msg: msg, firstID: firstID, count: 1}
}

func newDelivery(s *source, msg redis.XMessage, count int64, since time.Time) *Delivery {
	msg, firstID := takeFirstID(s.stream, msg)
	d := &Delivery{source: s, msg: msg, firstID: firstID, count: count}
	d.deadline.Start(s.extender, since)
	return d
}

// Msg returns the entry, without the field idem-first-id that a redrive adds.
func (d *Delivery) Msg() redis.XMessage { return d.msg }

// Header returns the value of a field, or "".
func (d *Delivery) Header(name string) string { return Field(name)(d.msg) }

// System returns "redis", for metrics.
func (d *Delivery) System() string { return "redis" }

// SentAt returns the time in the entry's id, for [idem.Event.SentAt]. That is when Redis added the
// entry, unless the producer chooses its own ids.
func (d *Delivery) SentAt() time.Time { return timeOfEntry(d.msg.ID) }

// timeOfEntry reads the first part of an entry's id as a Unix time. It returns zero if that part is no int64.
func timeOfEntry(id string) time.Time {
	digits, _, _ := strings.Cut(id, "-")
	milliseconds, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMilli(milliseconds)
}

// ConsumerGroup returns the name of the group, for traces.
func (d *Delivery) ConsumerGroup() string { return d.source.group }

// Identity returns the id of the message, with the names of the stream and the group as its
// destination. See [WithID].
func (d *Delivery) Identity() (idem.Identity, error) {
	id, err := d.source.id(d)
	return idem.IDAt(id, d.source.name()), err
}

// Ack acknowledges the entry. While Redis can't be reached or refuses writes, it retries until ctx
// ends or the entry is lost.
func (d *Delivery) Ack(ctx context.Context) error { return d.settle(ctx, idem.Ack, d.ack) }

func (d *Delivery) ack(ctx context.Context) error {
	send := func() error {
		if d.deleted.Load() {
			return nil // a deleted entry isn't pending
		}
		_, err := d.source.updates.Do(ctx, update{entry: d.msg.ID, count: d.count, ack: true})
		return err
	}
	return adapter.Retry(ctx, send, func(err error) bool { return isTransient(err) && !d.Lost() })
}

// Requeue lets another process claim the entry: after 30 seconds if there is a cause, else at
// once. It returns an error if the entry is known to be deleted: see [Delivery.Last].
func (d *Delivery) Requeue(ctx context.Context, cause error) error {
	idle := d.source.minIdle
	if cause != nil {
		idle = d.source.failedIdle
	}
	return d.settle(ctx, idem.Requeue, func(ctx context.Context) error {
		if d.deleted.Load() {
			return errDeleted
		}
		err := d.setIdle(ctx, idle)
		if errors.Is(err, errDeleted) && d.source.stopCtx.Err() == nil {
			d.redeliverHere()
			return nil
		}
		return err
	})
}

// redeliverHere stands in for Redis when a requeue finds that the entry is deleted.
func (d *Delivery) redeliverHere() {
	again := &Delivery{source: d.source, msg: d.msg, firstID: d.firstID, count: d.count + 1}
	again.deleted.Store(true)
	d.source.fetched.Push(again)
}

func (d *Delivery) setIdle(ctx context.Context, idle time.Duration) error {
	s := d.source
	_, err := s.updates.Do(ctx, update{entry: d.msg.ID, count: d.count, idle: idle})
	if errors.Is(err, errDeleted) && d.Settled() != idem.Ack {
		d.deleted.Store(true)
		d.deadline.Clear()
		if s.deletedWarnings.Allow(adapter.LogInterval) {
			s.log(ctx, slog.LevelWarn, "idemredis: a pending entry was trimmed or deleted; it is kept in memory, and a crash would lose it",
				"entry", d.msg.ID)
		}
	}
	return err
}

// settle makes the call that settles the delivery, unless there was one before.
func (d *Delivery) settle(ctx context.Context, o idem.Outcome, call func(context.Context) error) error {
	err := d.deadline.Settle(ctx, o, func() error {
		if d.source.client == nil {
			return nil
		}
		if err := call(ctx); !errors.Is(err, errGone) {
			return err
		}
		return nil // somebody has acknowledged the entry
	})
	if errors.Is(err, errClaimed) && o == idem.Reject { // or else the rejection would be repeated
		d.deadline.Expire()
	}
	if err != nil {
		return fmt.Errorf("idemredis: %v of entry %s of %s: %w", o, d.msg.ID, d.source.name(), redact.RedisAddr(err))
	}
	return nil
}

// Settled returns how the delivery was settled.
func (d *Delivery) Settled() idem.Outcome { return d.deadline.Outcome() }

// Redelivered reports whether the message may have been delivered before.
func (d *Delivery) Redelivered() bool { return d.count > 1 }

// DeliveryCount returns how often Redis has delivered the entry.
func (d *Delivery) DeliveryCount() int { return int(d.count) }

// Lost reports whether another process may have claimed the entry.
func (d *Delivery) Lost() bool { return !d.deleted.Load() && d.deadline.Lost() }

// Last reports whether the entry was found to be trimmed or deleted. Then Redis can't deliver it
// again, and the Receiver keeps it until it is handled or rejected.
func (d *Delivery) Last() bool { return d.deleted.Load() }

// Extend resets the entry's idle time every 10 seconds.
func (d *Delivery) Extend(ctx context.Context) (next time.Duration) {
	return d.deadline.Extend(ctx, func(ctx context.Context) error {
		if err := d.setIdle(ctx, 0); !errors.Is(err, errDeleted) {
			return err
		}
		return nil
	})
}

// ReceiverDone is called by the Receiver when it lets go of the delivery.
func (d *Delivery) ReceiverDone() {
	d.source.pacer.Finished()
	if d.Last() && d.Settled() == idem.Unsettled {
		d.abandonDeleted()
	}
}
