package idem

import (
	"context"
	"time"

	"github.com/idem-go/idem/internal/grouporder"
	"github.com/idem-go/idem/internal/semaphore"
)

// redeliveryWait is how long a message that went back to the broker is expected here again. The
// adapters redeliver within 30 seconds; after that another replica must have got it.
const redeliveryWait = 35 * time.Second

// turn is what a delivery needs from its Consume in order to run: a worker, and the first position
// in its group. The zero turn, that of Receive, has no bounds and no group.
type turn struct {
	worker    semaphore.Permit
	settling  semaphore.Permit
	groups    *grouporder.Groups
	overtaken func(grouporder.Member) // logs that a group goes on without this message

	ticket    *grouporder.Ticket // nil if the message has no group
	waited    bool               // for a worker, a claim or a backoff; only then can HoldTimeout be over
	successor grouporder.Waiter  // the parked message that may run since this one has left; or nil
}

func (t *turn) hasCome() bool { return t.worker.Held() && t.ticket.MayRun() }

// startSettling lets the worker go on with the next message. But if acks are slow, and as many
// messages as there are workers are being settled already, the worker waits: a crash could make
// all of them run again.
func (t *turn) startSettling() {
	if t.settling.TryAcquire() {
		t.worker.Release()
	}
}

// release frees the worker, and keeps the position in the group.
func (t *turn) release() {
	t.worker.Release()
	t.settling.Release()
}

func (t *turn) join(group string, id Identity) {
	t.ticket = t.groups.Join(grouporder.Member{Group: group, Destination: id.Destination, ID: id.ID})
}

func (t *turn) inGroup() bool { return t.ticket != nil }

// awaitGroup waits for the earlier messages of the group, the stop, or the end of ctx. Most
// messages have waited in pool.park; this is for one that joined late, after a panic of Group.
func (t *turn) awaitGroup(ctx context.Context) {
	if t.ticket.MayRun() {
		return
	}
	t.release()
	woken := make(grouporder.Signal)
	t.groups.Park(t.ticket, woken)
	select {
	case <-woken:
	case <-ctx.Done():
	}
}

// departure is what the end of a delivery means for the order of its group.
type departure uint8

const (
	inOrder    departure = iota // the message is finished, or its whole group goes back to the broker
	comesBack                   // it goes back alone, so the group waits for its redelivery
	outOfOrder                  // it will run after later messages
)

// requeuedAlone returns the departure of a message that is requeued while its group stays.
func requeuedAlone(d Delivery) departure {
	if _, deadLettered := brokerDeadLetters(d); deadLettered {
		return inOrder
	}
	return comesBack
}

// leave lets the group go on, unless it has to wait for the message to come back.
func (t *turn) leave(how departure) {
	ticket, overtaken := t.ticket, t.overtaken
	if ticket == nil {
		return
	}
	if how == comesBack && ticket.ID != "" {
		t.groups.Reserve(ticket, redeliveryWait, func() { overtaken(ticket.Member) })
		return
	}
	t.successor = t.groups.Leave(ticket)
	if how != inOrder {
		overtaken(ticket.Member)
	}
}
