package idemtest

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// TestLoop tests a consumer loop of your own, without a broker. One rule decides: when a message is
// acked, its work has succeeded exactly once. The suite sends new messages, duplicates, a message whose
// work fails, and a duplicate of a running message. It stops at the first check that fails, and names the
// likely mistakes. It knows nothing of guards, so the loop may use the guard's three calls, [idem.Do],
// [idemstore.Do], a Receiver, or no idem at all.
//
// Each check calls start, which builds your consumer with work in place of its business logic. If a handler has
// several steps, work replaces the last. A consumer with goroutines runs on t.Context(), and t.Cleanup waits for them.
//
// deliver gives the consumer one message with that id, and returns when the message is settled or ctx ends. It
// returns true after an ack. It returns false after a requeue, and also if the loop has moved the message
// to a retry or dead-letter queue and acked it. SQS has no nack, so return false there for a message that the
// loop hasn't deleted. The suite then delivers the message again. deliver is called
// from two goroutines at once, so lock a mutex in it if your loop takes one message at a time.
//
// A right loop takes about a second, and one that is stuck fails after 30 seconds. Give the consumer a backoff
// of milliseconds, and timeouts that a slow machine doesn't reach.
//
// The suite finds four common mistakes only with the help of your test. docs/testing.md shows or links each:
//
//   - To find an ack after a recover, panic when work fails.
//   - To find a message that is lost at a shutdown, cancel the delivery's context when work fails.
//   - To find an ack after the last retry, keep returning work's first error until the next delivery.
//   - To find a loop that goes past a failed record of Kafka, let a second record follow, which needs no work,
//     and take any commit for the ack.
//
// These mistakes pass:
//
//   - An ack after some number of deliveries.
//   - An immediate requeue, after a failure, on [idem.InFlight] or during a shutdown. The suite has no
//     delivery limit, but a broker that has one then drops the message. See docs/guard.md.
//   - A guard that is made for each connection, a window that is too short, an id that different
//     messages share, and two handlers on one guard. See docs/guard.md.
//   - A nack that drops the message, if deliver takes it for a requeue.
//   - An ack on [idem.InFlight], if deliveries never overlap in the test, or if the loop pauses before that ack.
func TestLoop(t *testing.T, start func(t testing.TB, work func(context.Context) error) (deliver func(ctx context.Context, id string) (acked bool))) {
	t.Helper()
	for _, check := range loopChecks {
		// A later check would fail for the same mistake, but name other ones.
		if !t.Run(check.name, func(t *testing.T) { check.run(newLoopTest(t, start, check.hints)) }) {
			return
		}
	}
}

// loopHints names the likely mistakes behind each way in which a check can fail.
type loopHints struct {
	lost     []string // acked without a success
	repeated []string // more than one success, or two runs at once
	stuck    []string // never acked
}

var loopChecks = []struct {
	name  string
	run   func(*loopTest)
	hints loopHints
}{
	{"new messages all run", (*loopTest).checkNewMessages, loopHints{
		lost: []string{
			"Is the id constant, or a timestamp?",
			"Do two steps use one id, so that the second is skipped?",
			"Does the work run in a goroutine that the ack doesn't wait for?",
		},
		repeated: []string{"Does the loop call the work twice, or requeue a message that it hasn't recorded as done?"},
		stuck: []string{
			"Is Do called inside Do with the same id, so that it waits for itself?",
			"Does deliver return true after an ack?",
		},
	}},
	{"duplicates are acked and don't run", (*loopTest).checkDuplicates, loopHints{
		lost: []string{"Does the work run in a goroutine that the ack doesn't wait for?"},
		repeated: []string{
			"Is the guard made for each message or worker, or is it nil or zero?",
			"Is the claim only released, or released before Complete?",
			"Is the id missing, random, a timestamp or the delivery's tag?",
		},
		stuck: []string{
			"Is the claim never settled, since Complete is missing?",
			"Is ran, the result of Do, taken for success?",
			"Is a message requeued on Completed?",
			"Does the error for a duplicate key abort the transaction, so that its commit fails?",
		},
	}},
	{"a message whose work fails runs again", (*loopTest).checkFailure, loopHints{
		lost: []string{
			"Is Complete deferred, or called before the work?",
			"Is the message acked, or its offset committed, before the work?",
			"Is ran, the result of Do, taken for success?",
			"Is the work's error swallowed, perhaps after some retries?",
			"Does the work run in a goroutine that the ack doesn't wait for?",
			"Is the claim never settled, and the message acked on InFlight?",
			"Does deliver return true for a dead letter?",
			"Is a key stored before the work, as with SET NX, and kept after a failure?",
			"On Kafka, does the loop go on to the next record, whose commit covers the failed one?",
			"Is the message acked after a recover, or when its context has ended?",
		},
		repeated: []string{"Does a retry in place run the work again without recording its success?"},
		stuck: []string{
			"Is the claim not released after an error?",
			"Does a panic skip the release, since that isn't deferred?",
		},
	}},
	{"a duplicate of a running message neither runs nor is acked", (*loopTest).checkRunningDuplicate, loopHints{
		lost: []string{
			"Is the message acked on InFlight, or after Wait without another TryBegin?",
			"Is a key that is stored before the work, as with SET NX, taken for finished work?",
			"Does your loop take one message at a time, while deliver locks no mutex?",
		},
		repeated: []string{
			"Does the work run on InFlight, or after Wait without another TryBegin?",
			"Is the guard made for each worker?",
			"Is the key looked up before the work, but stored only after it?",
			"Does your loop take one message at a time, while deliver locks no mutex?",
		},
		stuck: []string{
			"Is a duplicate left unsettled on InFlight?",
			"Does it hold a lock that the first delivery needs?",
		},
	}},
}

func (l *loopTest) checkNewMessages() {
	const messages = 20
	for i := range messages {
		m := l.newMessage(succeeds)
		l.awaitAck(l.send(m), fmt.Sprintf("new message %d of %d", i+1, messages))
	}
}

func (l *loopTest) checkDuplicates() {
	const deliveries = 5
	m := l.newMessage(succeeds)
	for i := range deliveries {
		l.awaitAck(l.send(m), fmt.Sprintf("copy %d of %d of one message", i+1, deliveries))
	}
}

func (l *loopTest) checkFailure() {
	const what = "a message whose work fails at first"
	m := l.newMessage(failsForAWhile)
	sent := l.send(m)
	l.awaitRun(sent, what)
	time.Sleep(quiet) // a loop that doesn't wait for its work acks meanwhile
	close(m.mayFail)
	l.awaitAck(sent, what)
}

func (l *loopTest) checkRunningDuplicate() {
	const what = "a message whose first run fails after a duplicate has come"
	m := l.newMessage(failsOnce)
	original := l.send(m)
	l.awaitRun(original, what)
	duplicate := l.send(m)
	time.Sleep(quiet) // a wrong loop runs or acks the duplicate meanwhile
	if m.runs.Load() > 1 {
		l.fail(m, "a duplicate ran while the first run of its message was under way", l.hints.repeated)
	}
	close(m.mayFail)
	l.awaitAck(duplicate, "the duplicate of a running message")
	l.awaitAck(original, what)
}
