// Package idem skips duplicate messages, and makes an idempotent consumer of a handler.
//
// Brokers deliver at least once: publishers retry, connections are cut, acks get lost,
// and then a message arrives twice. A guard remembers which messages were handled:
//
//	ran, err := idem.Do(ctx, guard, idem.IDAt(m.MessageId, queue), handle)
//
// A [Receiver] does the same for a whole consumer. It also retries with backoff, keeps the
// messages of a group in order, and moves those that keep failing to a dead-letter queue.
//
// This is best-effort deduplication, not exactly-once: a restart, another replica, a
// rebalance and a flood of ids all defeat the in-memory guard. For more, see
//
//   - [github.com/idem-go/idem/idemstore]: a guard that replicas share, and the inbox;
//   - [github.com/idem-go/idem/idemoutbox]: publishing from a transaction;
//   - [github.com/idem-go/idem/idemhttp]: endpoints with an Idempotency-Key.
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/docs/guard.md.
// That of the [Receiver] is https://github.com/idem-go/idem/blob/main/docs/receiver.md.
//
// # Where to look
//
//   - The guard: [NewGenerational] makes a [Generational], and [Do] calls it once for a delivery.
//     [IdempotencyGuard] has the single steps, and [Identity] names a message.
//   - A consumer: [Receiver], and for its handler [Transient], [WithOutcome] and [Batch].
//   - An adapter for another broker: [Delivery]. Most other interfaces here are its optional methods.
//
// # The rule
//
// A message runs when its handler is called. Before that, the consumer claims it. Afterwards it
// settles the claim, and only then the delivery:
//
//   - The message was handled: complete the claim, then ack.
//   - Anything else: release the claim, back off and try again. Requeue only after about 25 seconds
//     of that, or at a shutdown, since immediate requeues use up the broker's delivery limit. Kafka
//     has no requeue, so keep retrying there: the next record's commit would cover the failed one.
//
// So a message is skipped only if an earlier delivery of it was handled. A [Receiver] settles claims
// and retries for you. In a loop of your own, an ack on [InFlight], a deferred Complete, and taking the
// result ran of [Do] for success each lose messages. idemtest.TestLoop finds such mistakes.
//
// # What the guard remembers
//
// A message is unknown, in flight or completed:
//
//	unknown --TryBegin--> in flight --Complete--> completed
//	   ^                     |                        |
//	   +------Release--------+     the window ends    |
//	   +----------------------------------------------+
//
// [Generational] keeps this in the memory of one process.
//
// # For how long
//
// The guard doesn't keep a time for each id. The ids are in two sets: a young one, which
// takes new ids, and an old one, which is only searched. After half the window the young
// set becomes the old one, and the ids that were in the old one are forgotten:
//
//	time       0        W/2        W       3W/2       2W
//	           |---------|---------|---------|---------|
//	set 1      [ takes   |searched ]
//	set 2                [ takes   |searched ]
//	set 3                          [ takes   |searched ]
//
//	id a        a~~~~~~~~~~~~~~~~~~]             completed early: nearly W
//	id b                b~~~~~~~~~~]             completed late: at least W/2
//
// So an id is remembered for at least half the window and at most all of it, at the cost
// of two look-ups. There is no goroutine, and nothing to close.
//
// The number of ids is limited too, see [WithMaxTracked]. When there are more, the oldest are
// forgotten first. The Horizon in [Stats] is how far back the guard still remembers all ids.
//
// Ids in flight have two sets of their own, with [WithLease] in place of half the window. A
// claim that is never settled, because a goroutine hangs, say, ends after one to two leases,
// and the message can run again.
package idem
