package idem

import (
	"time"
)

// action is the next step of a delivery. This file only decides; task.handle acts.
type action uint8

// After these actions the delivery goes on.
const (
	actAwaitTurn     action = iota + 1 // wait for the group and a worker
	actClaim                           // ask the guard
	actAwaitClaim                      // wait while another delivery has the claim
	actRun                             // call the handler
	actRetry                           // report a failure, back off, and run again
	actRequeueLater                    // report a failure, back off, and then actRequeueRequested
	actBackOff                         // wait until the backoff is over
	actReject                          // move the message to the dead letters
	actRejectOverdue                   // the same, since HoldTimeout is over and the message has been failing for too long

	// These actions end it.

	actAck                // the message is handled
	actSkip               // ack a duplicate
	actPostpone           // ack, but let the next delivery run
	actEndRejected        // the message is a dead letter now
	actDrop               // the handler has settled the delivery, or it is lost
	actRequeueStopped     // the consumer stops
	actRequeueInterrupted // the consumer stops, and a run has just failed
	actRequeueRequested   // the handler has asked for it
	actRequeueHeld        // HoldTimeout is over, and the message hasn't run
	actRequeueFailing     // HoldTimeout is over, and the message has failed
)

// situation is all that a decision depends on.
type situation struct {
	stopping bool // no run may begin
	settled  bool // by the handler
	lost     bool // the broker has taken the message back
	inGrace  bool // it is lost, but its run may still settle it, as during a Kafka rebalance
	pinned   bool // a requeue could lose the message, or let its group overtake it
	overdue  bool // it has been here for HoldTimeout

	outcome       Outcome // what the latest run asked for; Unsettled after a plain error
	failed        bool    // a run has failed
	duplicate     bool    // the latest run has returned ErrDuplicate
	rejected      bool    // a run has asked for Reject, or was the last that MaxAttempts allows
	failedTooLong bool    // MaxAttempts is set, and it has failed with ordinary errors for half of HoldTimeout
}

// beforeRun decides about a delivery that has arrived, or has waited for something.
func (s situation) beforeRun() action {
	switch {
	case s.stopping:
		return actRequeueStopped
	case s.settled, s.lost:
		return actDrop
	case s.outcome == Requeue && !s.pinned:
		return actRequeueRequested
	case s.overdue && !s.failed:
		return actRequeueHeld
	case s.overdue && (s.failedTooLong || s.rejected):
		return actRejectOverdue
	case s.overdue:
		return actRequeueFailing
	case s.rejected:
		return actReject
	default:
		return actClaim
	}
}

// afterRun decides about a delivery whose handler has just returned.
func (s situation) afterRun() action {
	switch {
	case s.settled:
		return actDrop
	case s.outcome == Ack && s.duplicate:
		return actSkip
	case s.outcome == Ack: // even if it is lost, so that its redelivery is skipped
		return actAck
	case s.outcome == Postpone:
		return actPostpone
	case s.rejected && (!s.lost || s.inGrace):
		return actReject
	case s.lost:
		return actDrop
	case s.stopping: // the run may have failed only because its context ended
		return actRequeueInterrupted
	case s.outcome == Requeue && !s.pinned:
		return actRequeueLater
	default:
		return actRetry
	}
}

func (t *task[D]) situation() situation {
	lost, pinned, hold := t.isLost(), t.isPinned(), t.r.holdTimeout()
	return situation{
		stopping:      t.stopCtx.Err() != nil,
		settled:       t.d.Settled() != Unsettled,
		lost:          lost,
		inGrace:       lost && hasGrace(t.d),
		pinned:        pinned,
		overdue:       !pinned && t.turn.waited && time.Since(t.arrived) >= hold,
		outcome:       t.run.outcome,
		failed:        t.failures.cause != nil,
		duplicate:     t.run.duplicate,
		rejected:      t.failures.rejected,
		failedTooLong: t.r.MaxAttempts > 0 && t.failures.blame.begun && t.failures.blame.time >= hold/2,
	}
}

// isPinned reports whether the message is retried in memory for as long as it takes. The first row that
// applies decides:
//
//	the broker                          the message                   pinned
//	counts deliveries, or dead-letters  meets an outage               yes
//	dead-letters by itself              has failed by its own fault   in a group, unless it asks for Requeue
//	any                                 any                           in a group, or in its last delivery
func (t *task[D]) isPinned() bool {
	deadLetters, _ := brokerDeadLetters(t.d)
	switch {
	case (deadLetters || countsDeliveries(t.d)) && t.inOutage(): // it must not use up its deliveries
		return true
	case deadLetters && t.run.number > 0 && !t.run.transient: // it may go to the broker's dead letters
		return t.turn.inGroup() && t.run.outcome != Requeue
	default:
		return t.turn.inGroup() || isLast(t.d)
	}
}

func (t *task[D]) inOutage() bool {
	return t.run.transient && t.run.outcome == Unsettled || t.claim.awaitsStore()
}
