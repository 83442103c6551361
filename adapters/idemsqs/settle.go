package idemsqs

import (
	"context"
	"fmt"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
)

const maxRejectDelay = 15 * time.Minute

// Ack deletes the message. While SQS fails or throttles, it tries again until ctx ends, for 20
// seconds at most.
func (d *Delivery) Ack(ctx context.Context) error {
	return d.settle(ctx, idem.Ack, func() error {
		d.chain.finished.Store(true) // the work is done, even if the call fails
		return d.source.queue.delete(ctx, d.msg.ReceiptHandle)
	})
}

// Requeue makes SQS deliver the message again: at once if cause is nil, otherwise in 30 seconds.
func (d *Delivery) Requeue(ctx context.Context, cause error) error {
	if cause == nil {
		return d.Postpone(ctx, 0)
	}
	return d.Postpone(ctx, d.source.delay)
}

// Postpone makes SQS deliver the message again after a delay. A handler that can't do its work
// yet ends like this:
//
//	return errors.Join(errTooEarly, d.Postpone(ctx, time.Hour))
//
// errTooEarly is any error of the handler's own, and uses no attempt. Without it the result is nil, which
// commits the claim of Do, Once or a store's First, so the next delivery would be skipped as a duplicate.
// A ClaimFirst with KeepFailed keeps its claim after an error too, so there postpone before you call the
// inbox, Do or Once.
//
// In a FIFO queue the message's group waits too, unless this is the last delivery that the redrive
// policy allows.
//
// The delay is rounded up to whole seconds, and cut to what SQS allows: just under 12 hours from
// the arrival of the message. If SQS can't be reached, the error is [idem.Transient].
//
// A postponed message stays in flight. At SQS's quota of such messages, about 120,000 for a
// standard queue, no new message is delivered.
func (d *Delivery) Postpone(ctx context.Context, delay time.Duration) error {
	err := d.settle(ctx, idem.Requeue, func() error {
		if err := d.changeVisibility(ctx, delay); err != nil {
			return err
		}
		if _, last := d.BrokerDeadLetters(); last {
			// The group goes on. Requeued with the message, it would be dead-lettered with it.
			d.chain.finished.Store(true)
			return nil
		}
		concurrently(d.chain.followers(), func(follower *Delivery) { follower.withdraw(ctx) })
		return nil
	})
	if isRefusal(err) {
		return err
	}
	return idem.Transient(err)
}

// withdraw requeues a delivery that hasn't run, and keeps it from running here.
func (d *Delivery) withdraw(ctx context.Context) {
	defer d.stopWaiting()
	if err := d.settle(ctx, idem.Requeue, func() error { return d.changeVisibility(ctx, 0) }); err != nil {
		d.deadline.Expire()
		d.source.warnOfRequeue(ctx, err)
	}
}

// Reject moves the message to the queue of [WithDeadLetterQueue]. Without one, it is left to
// the redrive policy: SQS delivers the message again, after 1 second the first time and
// twice as long each time, up to 15 minutes, until the policy's maxReceiveCount is reached.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	d.Extend(ctx) // if that is due: repeated rejections may leave no other moment for it
	readID := adapter.ReadID(d.Identity, d.firstID, attribute(d.msg, idemoutbox.IDHeader))
	return d.settle(ctx, idem.Reject, func() error {
		// The group goes on in either case. If it were requeued with the message, it would reach
		// maxReceiveCount with it, and never run.
		d.chain.finished.Store(true)
		if d.source.deadLetters == "" {
			return d.changeVisibility(ctx, min(maxRejectDelay, time.Second<<min(d.deliveries()-1, 10)))
		}
		if !d.deadLetterSent {
			if err := d.sendDeadLetter(ctx, cause, readID); err != nil {
				d.chain.finished.Store(false)
				return err
			}
			d.deadLetterSent = true
		}
		return d.source.queue.delete(ctx, d.msg.ReceiptHandle)
	})
}

func (d *Delivery) changeVisibility(ctx context.Context, delay time.Duration) error {
	// SQS counts from the arrival of the call, which may take until callTimeout.
	allowed := (maxVisibility - time.Since(d.askedAt) - callTimeout).Truncate(time.Second)
	return d.source.queue.requeue(ctx, d.msg.ReceiptHandle, max(0, min(delay, allowed)))
}

// settle makes the call unless another one has settled the delivery or is about to.
func (d *Delivery) settle(ctx context.Context, o idem.Outcome, call func() error) error {
	if d.source.queue == nil { // from NewDelivery
		return d.deadline.Settle(ctx, o, func() error { return nil })
	}
	d.source.wakeFetcher() // as a rule, a worker has just become idle
	if err := d.deadline.Settle(ctx, o, call); err != nil {
		return fmt.Errorf("idemsqs: %v of message %s of %s: %w", o, messageID(d.msg), d.source.name, err)
	}
	return nil
}
