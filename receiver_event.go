package idem

import (
	"log/slog"
	"time"
)

// Event is the result of one run of a handler. There is also an Event if a delivery or request ends
// without a run, or some time after its last run. See [Receiver.Observe].
//
// # Reasons
//
// A Receiver leaves Reason empty for an ordinary success, retry or rejection. Otherwise it gives one of
// these reasons. They don't change between releases, so a dashboard can rely on them.
//
//	Result    Reason                       What happened
//	Handled   "acked by the handler"       the handler called Ack itself
//	Skipped   "duplicate"                  the message had been handled before
//	Returned  "postponed"                  the handler returned the outcome Postpone
//	Returned  "by the handler"             the handler returned the outcome Requeue
//	Returned  "given back by the handler"  the handler requeued the delivery itself
//	Returned  "stopped"                    the consumer is stopping
//	Returned  "held"                       HoldTimeout passed before the message could run
//	Returned  "failing"                    HoldTimeout passed while the message kept failing
//	Returned  "lost"                       the broker took the message back, as in a rebalance
//	Returned  "abandoned"                  the handler ended its goroutine with runtime.Goexit
//	Rejected  "rejected by the handler"    the handler called Reject itself
//
// An HTTP endpoint has other reasons: see the field Observe of idemhttp.Policy.
type Event struct {
	Result   Result
	System   string        // the delivery's System, such as "rabbitmq", or "unknown"; empty for HTTP
	Name     string        // of the queue, topic, stream or HTTP endpoint
	Attempt  int           // how often the handler has been called for this delivery
	Duration time.Duration // of the run; 0 if the event is not about one
	Waited   time.Duration // from the arrival to the start of the run, or to the result if there was none
	Reason   string        // why the result is what it is, in a word or two, such as "duplicate"; may be empty
	Err      error         // the handler's error, or what went wrong
	ID       string        // of the message, or the key of the request; for logs, never a label of a metric

	// SentAt is when the message was sent, by the clock of its producer or its broker. Use it to see
	// how far a consumer is behind. It comes from the delivery's method SentAt, which the adapters for
	// Kafka, JetStream, Redis and RabbitMQ have.
	//
	// SentAt is zero if the time is unknown. A time in 1970 or earlier counts as unknown, since it is a
	// counter or a placeholder. So does a time after the year 9999, which has the wrong unit, and which
	// JSON can't encode. SentAt is also zero if the broker reports a redelivery, since a handler may
	// have delayed that message on purpose.
	SentAt time.Time
}

// Result is what became of a delivery or request.
type Result uint8

const (
	// Handled means that the work was done now.
	Handled Result = iota + 1
	// Skipped means that the work had been done before: a duplicate.
	Skipped
	// Retried means that the handler failed and will run again in this process.
	Retried
	// Returned means that the work isn't done, and that the broker or the client
	// is to try again.
	Returned
	// Rejected means that the work isn't done and won't be: a dead letter, or a
	// request that was refused.
	Rejected
)

// String returns the name of the constant in lower case, as metrics use it.
func (r Result) String() string {
	return enumName("Result", uint8(r), "none", "handled", "skipped", "retried", "returned", "rejected")
}

// The values of [Event.Reason], which the comment of Event explains. Dashboards depend on them.
const (
	reasonDuplicate    = "duplicate"
	reasonPostponed    = "postponed"
	reasonStopped      = "stopped"
	reasonRequested    = "by the handler"
	reasonHeld         = "held"
	reasonFailing      = "failing"
	reasonLost         = "lost"
	reasonAbandoned    = "abandoned"
	reasonSelfAcked    = "acked by the handler"
	reasonSelfRejected = "rejected by the handler"
	reasonSelfRequeued = "given back by the handler"
)

// observe calls Observe. A panic in it is logged and changes nothing.
func (t *task[D]) observe(result Result, reason string, err error) {
	if t.r.Observe == nil {
		return
	}
	defer func() {
		if v := recover(); v != nil {
			t.log.write(slog.LevelError, "idem: Observe panicked", slog.Any("panic", v))
		}
	}()
	e := Event{
		Result: result, Reason: reason, Err: err, System: "unknown", Name: t.id.Destination, ID: t.id.ID,
		Attempt: t.run.number, SentAt: t.sentAt,
	}
	if d, ok := Delivery(t.d).(SystemNamer); ok {
		e.System = d.System()
	}
	if t.run.started.IsZero() {
		e.Waited = time.Since(t.arrived)
	} else {
		e.Waited = t.run.started.Sub(t.arrived)
	}
	if t.observedRun < t.run.number { // a later event is not about this run
		t.observedRun, e.Duration = t.run.number, t.run.took
	}
	t.r.Observe(t.handlerCtx, e)
}

// readSentAt finds the value of [Event.SentAt]. It is called on arrival, since the last event follows
// the ack, after which a client may reuse the message's memory.
func (t *task[D]) readSentAt() {
	dated, ok := Delivery(t.d).(interface{ SentAt() time.Time })
	if !ok {
		return
	}
	// t.log.recover would log a line for each message, and then hide the stack of a handler's panic.
	defer func() {
		if v := recover(); v != nil {
			t.log.write(throttled(&t.r.logged.sentAt, slog.LevelError), "idem: SentAt panicked", slog.Any("panic", v))
		}
	}()
	if d, ok := dated.(RedeliveryReporter); ok && d.Redelivered() {
		return
	}
	if sent := dated.SentAt(); sent.UTC().Year() > 1970 && sent.Year() <= 9999 {
		t.sentAt = sent
	}
}
