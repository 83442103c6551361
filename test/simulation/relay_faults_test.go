package simulation

import "time"

func (c *relayCluster) crash(r *relayReplica, _ symptom, lasts time.Duration) {
	r.process.note("FAULT: %v crashes", r.process)
	r.process.interrupted = true
	r.process.kill()
	r.restart.Reset(lasts / 4)
}

func (c *relayCluster) deploy(r *relayReplica, _ symptom, lasts time.Duration) {
	r.process.stop()
	r.restart.Reset(lasts / 4)
}

func (c *relayCluster) cutStore(r *relayReplica, s symptom, lasts time.Duration) {
	r.storeLink.disturb(s, lasts)
}

func (c *relayCluster) cutBroker(r *relayReplica, s symptom, lasts time.Duration) {
	r.brokerLink.disturb(s, lasts)
}

// lockRow is an operator's open transaction.
func (c *relayCluster) lockRow(_ *relayReplica, _ symptom, lasts time.Duration) {
	if len(c.table.rows) > 0 {
		r := c.table.rows[0]
		r.unlocked, r.entry.wasLocked = c.now()+lasts, true
		c.note("FAULT: %v is locked until %.3fs", r, r.unlocked.Seconds())
	}
}

// failOver strikes at the worst moment: when a batch has arrived, and is yet to be deleted.
func (c *relayCluster) failOver(*relayReplica, symptom, time.Duration) { c.failoverDue = true }

// promoteStandby goes on with a database that lacks the latest rows, and gives their numbers to others.
func (c *relayCluster) promoteStandby() {
	t := &c.table
	t.lastSeq = max(0, t.lastSeq-3)
	for len(t.rows) > 0 && t.rows[len(t.rows)-1].Seq > t.lastSeq {
		r := t.rows[len(t.rows)-1]
		c.note("FAULT: a failover loses %v", r)
		r.entry.vanished, t.rows = true, without(t.rows, r)
	}
	c.enqueue(c.diceFor("failover"))
}
