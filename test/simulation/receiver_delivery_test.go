package simulation

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"github.com/idem-go/idem"
)

// delivery is one arrival of a message. The first of message j3.2, at process A1, is named A1 j3.2#1.
type delivery struct {
	*process
	broker  *broker
	message *message
	job     *job
	number  int // among the deliveries of its message
	index   int // in process.deliveries

	arrivedAt, lostAt, revokedAt, rejectFailedAt, doneAt moment

	waitCtx, runCtx       context.Context
	cancelWait, cancelRun context.CancelFunc
	deadline              *time.Timer // on a deadlineBroker

	runs      []*run
	announced bool         // between BeginRun and EndRun
	requested idem.Outcome // by the Receiver's latest call, which may have failed
	rejects   int          // the Receiver's calls of Reject
	settling  bool         // such a call is under way
	calledAt  moment       // when the latest returned
	settled   idem.Outcome
	events    []idem.Event
}

func newDelivery(p *process, m *message) *delivery {
	d := &delivery{
		process: p, broker: p.cluster.broker, message: m, job: m.job, number: m.deliveries, index: len(p.deliveries),
		arrivedAt: p.now(), lostAt: never, revokedAt: never, rejectFailedAt: never, doneAt: never,
	}
	d.waitCtx, d.cancelWait = context.WithCancel(context.Background())
	d.runCtx, d.cancelRun = context.WithCancel(context.Background())
	p.deliveries, p.held, d.job.deliveries = append(p.deliveries, d), append(p.held, d), append(d.job.deliveries, d)
	p.note("%v arrives", d)
	return d
}

func (d *delivery) String() string {
	return d.process.name + " " + d.message.String() + "#" + strconv.Itoa(d.number)
}

// lastRun returns the zero run if there was none.
func (d *delivery) lastRun() run {
	if len(d.runs) == 0 {
		return run{}
	}
	return *d.runs[len(d.runs)-1]
}

func (d *delivery) isRunning() bool { return d.lastRun().end == never }

// isOpen reports whether the Receiver holds d, and d is neither settled nor lost.
func (d *delivery) isOpen() bool {
	return d.settled == idem.Unsettled && d.lostAt == never && d.doneAt == never
}

func (d *delivery) isLast() bool { return d.number == d.DeliveryLimit }

func (d *delivery) lose() {
	if d.settled == idem.Unsettled && d.lostAt == never {
		d.note("%v is lost", d)
		d.lostAt = d.now()
		d.cancelWait()
	}
}

// revoke records that the handler has to stop, since its group goes on elsewhere.
func (d *delivery) revoke() {
	d.revokedAt = min(d.revokedAt, d.now())
	d.cancelRun()
}

func (d *delivery) settle(ctx context.Context, o idem.Outcome) error {
	if d.dead {
		return nil
	}
	var refusal error
	err := d.replica.brokerLink.write(ctx, func() { refusal = d.broker.settle(d, o) })
	if err = cmp.Or(err, refusal); err != nil {
		d.note("%v: %v has failed: %v", d, o, err)
		return err
	}
	d.settled = o
	return nil
}

// settleForReceiver is a call of Ack, Requeue or Reject, which check has to allow.
func (d *delivery) settleForReceiver(ctx context.Context, o idem.Outcome, check func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.note("%v: %v", d, o)
	d.checkMaySettle()
	check()
	if o == idem.Reject {
		d.rejects++
	}
	d.requested, d.settling = o, true
	err := d.settle(ctx, o)
	d.calledAt, d.settling = d.now(), false
	if err != nil && o == idem.Reject {
		d.rejectFailedAt = d.now()
	}
	return err
}
