package idem

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDecisionBeforeARun(t *testing.T) {
	for s, want := range map[situation]action{
		{}:                             actClaim,
		{failed: true}:                 actClaim,
		{stopping: true}:               actRequeueStopped,
		{stopping: true, lost: true}:   actRequeueStopped,
		{failed: true, rejected: true}: actReject,
		{failed: true, rejected: true, overdue: true}: actRejectOverdue,
		{settled: true}:                                    actDrop,
		{lost: true, overdue: true}:                        actDrop,
		{failed: true, outcome: Requeue}:                   actRequeueRequested,
		{failed: true, outcome: Requeue, pinned: true}:     actClaim,
		{overdue: true}:                                    actRequeueHeld,
		{overdue: true, failed: true}:                      actRequeueFailing,
		{overdue: true, failed: true, failedTooLong: true}: actRejectOverdue,
		{failed: true, failedTooLong: true}:                actClaim,
	} {
		assert.Equal(t, want, s.beforeRun(), "%+v", s)
	}
}

func TestDecisionAfterARun(t *testing.T) {
	for s, want := range map[situation]action{
		{}:             actRetry,
		{outcome: Ack}: actAck,
		{outcome: Ack, lost: true, stopping: true}:        actAck,
		{outcome: Ack, settled: true}:                     actDrop,
		{rejected: true, lost: true, inGrace: true}:       actReject,
		{lost: true, inGrace: true}:                       actDrop,
		{outcome: Postpone}:                               actPostpone,
		{outcome: Reject, rejected: true}:                 actReject,
		{outcome: Reject, rejected: true, stopping: true}: actReject,
		{outcome: Reject, rejected: true, lost: true}:     actDrop,
		{outcome: Requeue}:                                actRequeueLater,
		{outcome: Requeue, pinned: true}:                  actRetry,
		{outcome: Ack, duplicate: true}:                   actSkip,
		{rejected: true}:                                  actReject,
		{stopping: true}:                                  actRequeueInterrupted,
	} {
		assert.Equal(t, want, s.afterRun(), "%+v", s)
	}
}
