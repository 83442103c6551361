package idemkafka

import (
	"sync/atomic"
	"time"
)

// settleWait is how long a rebalance waits for a delivery whose run seems to have ended. A receiver
// calls Lost before it completes the claim and acks.
const settleWait = 500 * time.Millisecond

// fallback stands in for the listeners if a wrapper hides them, or if no receiver has the delivery.
// It infers the run and the group from the calls of getters. What a listener reports overrides it.
type fallback struct {
	expectsDone atomic.Bool // WaitContext was called, so ReceiverDone will end the run

	// The source's mu protects these:
	begun  bool   // Lost has returned false, as it does before each run
	ending bool   // Lost has returned true since then
	group  string // the latest result of Group or ByKey
}

// inferRun notes a result of Lost. Locked.
func (d *Delivery) inferRun(lost bool) {
	switch f := &d.fallback; {
	case d.run != runUnknown:
	case !lost:
		f.begun = true
	case f.begun && !f.ending && !f.expectsDone.Load():
		f.ending = true
		time.AfterFunc(settleWait, d.EndRun)
	}
}

// inferGroup notes a result of Group or ByKey, and returns it.
func (d *Delivery) inferGroup(group string) string {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	if d.run == runUnknown {
		d.fallback.group = group
	}
	return group
}

// follows is [Delivery.follows] for inferred groups.
func (f *fallback) follows(earlier *fallback) bool {
	return earlier.group != "" && (f.group == earlier.group || f.group == "" && !f.begun)
}
