package idem

import (
	"context"
)

// schedule is a delivery's standing in its Consume. Under Receive it has no bounds and no group.
type schedule struct {
	worker   permit
	settling permit
	groups   *groups
	ticket   *ticket // nil if the message has no group
	waited   bool    // for a worker, a duplicate or a backoff; only then can HoldTimeout be over
	groupErr error   // Group has panicked

	successor waiter // the parked message that may run since this one has left its group; or nil
}

func (s *schedule) mayRun() bool { return s.worker.held && s.ticket.mayRun() }

// startSettling lets the worker go on with the next message. But if acks are slow, and as many
// messages as there are workers are being settled already, the worker waits: a crash could make
// all of them run again.
func (s *schedule) startSettling() {
	if s.settling.tryAcquire() {
		s.worker.release()
	}
}

func (s *schedule) release() {
	s.worker.release()
	s.settling.release()
}

// isPinned reports whether the message is retried in memory for as long as it takes.
func (t *task[D]) isPinned() bool {
	grouped := t.schedule.ticket != nil
	deadLetters, _ := brokerDeadLetters(t.d)
	if deadLetters && t.run.number > 0 && !t.run.transient {
		return grouped && t.run.outcome != Requeue
	}
	outage := t.run.transient && t.run.outcome == Unsettled
	return grouped || isLast(t.d) || outage && (deadLetters || countsDeliveries(t.d))
}

func (t *task[D]) joinGroup() {
	var group string
	t.schedule.groupErr = t.protect("Group", func() { group = t.r.group(t.d) })
	if group != "" {
		t.schedule.ticket = t.schedule.groups.join(member{group, t.id})
		if d, ok := Delivery(t.d).(GroupListener); ok {
			d.JoinedGroup(group)
		}
	}
}

// awaitGroup waits for the earlier messages of the group, unless the delivery has to leave. Most
// have waited in pool.park; this is for one that joined late, after a panic of Group.
func (t *task[D]) awaitGroup() {
	if t.schedule.ticket.mayRun() {
		return
	}
	t.schedule.release()
	woken := make(wakeChannel)
	t.schedule.groups.park(t.schedule.ticket, woken)
	select {
	case <-woken:
	case <-t.lossCtx.Done():
	}
}

// wakeChannel is the waiter of a message that has a goroutine.
type wakeChannel chan struct{}

func (c wakeChannel) wake() { close(c) }

// leaveGroup lets the group go on, unless it has to wait for the message to come back.
func (t *task[D]) leaveGroup() {
	ticket, r := t.schedule.ticket, t.r
	if ticket == nil {
		return
	}
	leftAlone := t.leftAlone()
	if leftAlone && ticket.id.ID != "" {
		t.schedule.groups.reserve(ticket, func() { r.logOvertaken(ticket.member) })
		return
	}
	t.schedule.successor = t.schedule.groups.leave(ticket)
	if leftAlone || t.end.reason == reasonPostponed {
		r.logOvertaken(ticket.member)
	}
}

// leftAlone reports whether the message went back to the broker while its group stayed here. A
// stop, a closed connection and a rebalance take the whole group; a missed deadline doesn't.
func (t *task[D]) leftAlone() bool {
	switch t.end.reason {
	case reasonSelfRequeued, reasonAbandoned, reasonRequested:
		_, deadLettered := brokerDeadLetters(t.d)
		return t.run.number > 0 && !deadLettered
	case reasonLost:
		return t.extension != nil
	default:
		return false
	}
}

// awaitWorker waits for an idle worker, unless the message isn't going to run.
func (t *task[D]) awaitWorker() {
	if !t.schedule.worker.tryAcquire() && t.situation().beforeRun() == actRun {
		t.wait(t.schedule.worker.acquire)
	}
}

// wait calls block without a worker. Its context ends when the delivery has to leave.
func (t *task[D]) wait(block func(context.Context)) {
	t.schedule.release()
	t.schedule.waited = true
	ctx, cancel := t.withHoldDeadline()
	defer cancel()
	stop := context.AfterFunc(t.lossCtx, cancel)
	defer stop()
	block(ctx)
}

func (t *task[D]) withHoldDeadline() (context.Context, context.CancelFunc) {
	if t.isPinned() {
		return context.WithCancel(t.stopCtx)
	}
	return context.WithDeadline(t.stopCtx, t.arrived.Add(t.r.holdTimeout()))
}
