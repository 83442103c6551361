package idemstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
)

// doState is shared by all calls of Do, which has no value to keep it in.
var doState = inboxState{retries: freeRetries{needsID: true}}

// Do is the inbox for a loop of your own. It calls fn in one transaction with the claim of the
// message, unless that was handled before, and reports whether it called fn. The runner, the
// context of fn, the claims and the options are those of [Inbox].
//
// A nil error means that the message is handled: ack it. After any other, back off and try again.
// Don't requeue the message at once, which can use up the broker's delivery limit.
//
//   - An error for which [idem.IsTransient] is true is no fault of the message, so don't count it
//     as an attempt. It tells of an outage of the database, a wrong set-up, or a cancelled ctx.
//     Lost connections, conflicts, a full disk and timeouts after a wait for a connection are transient
//     only if the message has an id, and only a limited number of times, which [Inbox] lists. Do forgets
//     those counts an hour after the message's last such failure. In your own loop, a redrive doesn't
//     reset them, since Do can't tell it from a retry.
//   - [ErrMismatch] is final: see [WithDoFingerprint].
//   - Any other error is a failed attempt. After a few, move the message to your dead letters.
//
// A message without an id runs each time. A panic of fn rolls the transaction back, and goes on.
//
// While a duplicate is being handled elsewhere, Do waits, and holds no connection. If ctx ends
// meanwhile, the error is transient. Give ctx a deadline, since nothing else limits fn.
//
// Inside the handler of an Inbox, Do returns an error for that inbox's own consumer name and
// message.
func Do(ctx context.Context, runner Runner, consumer string, id idem.Identity, fn func(context.Context) error, opts ...InboxOption) (ran bool, err error) {
	in := newInbox(runner, consumer, &doState, opts)
	if err := cmp.Or(in.validate(fn != nil), in.validateForDo()); err != nil {
		return false, idem.Transient(err)
	}
	d := idem.NewAutoAck(id, func(id idem.Identity) idem.Identity { return id })
	handle := func(ctx context.Context) error {
		ran = true
		return fn(ctx)
	}
	for pause := minPollInterval; ; pause = min(2*pause, maxPollInterval) {
		switch err := in.receive(ctx, d, in.options.fingerprint, handle); {
		case outcomeOf(err) == idem.Ack:
			return ran, nil
		case errors.Is(ctx.Err(), context.Canceled) && !errors.Is(err, ErrMismatch): // a stop uses no attempt
			return ran, idem.Transient(err)
		case ran || !errors.Is(err, ErrRunning):
			return ran, err
		case !backoff.Sleep(ctx, pause):
			return false, fmt.Errorf("%w: %w", err, ctx.Err())
		}
	}
}
