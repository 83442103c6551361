package simulation

import (
	"slices"
	"strconv"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

// relayCluster is a service whose replicas each run a relay for one outbox.
type relayCluster struct {
	*world
	relaySettings
	table       outboxTable
	replicas    []*relayReplica
	processes   []*relayProcess // that are alive
	entries     []*entry        // in the order of Enqueue
	failoverDue bool
	fixed       bool // the broker takes every message
}

type relaySettings struct {
	Replicas, Keys, BatchSize    int
	Storm, Latency               time.Duration
	Lease, PollInterval, Timeout time.Duration
	IgnoresFocus                 bool // as a Store may
}

// entry is a message that the service has enqueued, and all that has become of it.
type entry struct {
	idemoutbox.Message
	follows []*entry // must reach the broker first
	flaw    flaw
	flawed  int // attempts that are yet to fail for the flaw

	committed, arrived bool
	refused            bool // with a Permanent error
	wasLocked          bool
	vanished           bool // discarded by the operator, or lost in a failover
	confirmedTo        *relayProcess
	confirmedAt        moment
}

func (e *entry) String() string { return e.ID }

// playRelays is the plot of each seed: a storm of faults, a calm in which only flawed messages
// hold up their keys, a fix, and a stop.
func playRelays(w *world) {
	d := w.diceFor("plot")
	c := &relayCluster{world: w, table: outboxTable{world: w}, relaySettings: relaySettings{
		Replicas: oneOf(d, 1, 2, 2, 3), Keys: oneOf(d, 1, 2, 6), BatchSize: oneOf(d, 1, 3, 1000, 1000),
		Storm: d.span(3*time.Second, 80*time.Second), Latency: oneOf(d, 0, 0, 20*time.Millisecond),
		Lease: oneOf(d, 2*time.Second, 10*time.Second), Timeout: oneOf(d, time.Second, 10*time.Second),
		IgnoresFocus: d.percent(20),
	}}
	c.PollInterval = max(200*time.Millisecond, c.Storm/30) // idle polls are most of a seed's cost
	c.note("%+v", c.relaySettings)
	for i := range c.Replicas {
		c.addReplica(string(rune('A' + i)))
	}
	c.planStorm(d)
	c.pause(c.Storm)

	c.note("the faults are over")
	c.await(func() bool { return !slices.ContainsFunc(c.table.rows, c.shouldFlow) })

	c.note("the broker takes every message")
	c.fixed = true
	c.await(func() bool {
		c.table.unpark(d)
		return len(c.table.rows) == 0
	})
	c.shutDown()
}

func (c *relayCluster) planStorm(d dice) {
	kinds := someOf(d, c.crash, c.deploy, c.deploy, c.cutStore, c.cutStore, c.cutBroker, c.cutBroker, c.lockRow, c.failOver)
	for i := range 1 + d.IntN(8) {
		at, tx := d.within(c.Storm*3/4), c.diceFor("transaction "+strconv.Itoa(i))
		c.after(at, func() { c.enqueue(tx) })
		for range d.IntN(3) { // near a commit, when the relay has work
			faultAt := at + d.span(time.Millisecond, c.Storm/5)
			strike, r, s := oneOf(d, kinds...), oneOf(d, c.replicas...), oneOf(d, symptoms...)
			lasts := d.within(c.Storm - faultAt)
			c.after(faultAt, func() { strike(r, s, lasts) })
		}
	}
}

// enqueue is one transaction. It may commit after others that began later.
func (c *relayCluster) enqueue(d dice) {
	var tx []*entry
	for range oneOf(d, 1, 2, 4, 10) {
		e := &entry{Message: idemoutbox.Message{ID: "m" + strconv.Itoa(len(c.entries)+1), Topic: queueName}}
		if d.percent(85) {
			e.Key = "k" + strconv.Itoa(1+d.IntN(c.Keys))
			e.ID = e.Key + "/" + e.ID
		}
		if d.percent(10) {
			e.flaw, e.flawed = oneOf(d, flaws...), oneOf(d, 1, 1, 3, untilFixed)
		}
		for _, earlier := range c.entries {
			if e.Key != "" && earlier.Key == e.Key && (earlier.committed || slices.Contains(tx, earlier)) {
				e.follows = append(e.follows, earlier)
			}
		}
		c.entries, tx = append(c.entries, e), append(tx, e)
		c.table.insert(e)
	}
	c.after(oneOf(d, 0, d.within(c.Storm/4)), func() {
		c.note("store: %v are committed", tx)
		for _, e := range tx {
			e.committed = true
		}
		if d.percent(70) {
			idemoutbox.Wake(c.outboxName())
		}
	})
}

// outboxName differs between seeds, since Wake would also reach a relay that a failed seed has left.
func (c *relayCluster) outboxName() string { return "outbox" + strconv.FormatUint(c.seed, 10) }

// shouldFlow reports whether no message of r's key is parked or flawed.
func (c *relayCluster) shouldFlow(r *row) bool {
	return !slices.ContainsFunc(c.table.rows, func(other *row) bool {
		return other.lane == r.lane && (other.entry.flawed != 0 || other.entry.refused)
	})
}

// await waits for done, while messages keep leaving the outbox.
func (c *relayCluster) await(done func() bool) {
	// A good message gets out of the batches of a flawed one by chance.
	const longestStall = 30 * time.Minute
	for since := c.now(); !done() && c.broken == ""; c.pause(c.PollInterval) {
		limit := longestStall
		if c.fixed {
			limit = 90 * time.Second // a call that hangs, a lease and a backoff
		}
		if c.past(max(since, c.table.lastDelete) + limit) {
			c.fail(progress, "the outbox still has %v", slices.Clone(c.table.rows))
		}
	}
}

func (c *relayCluster) shutDown() {
	for _, p := range c.processes {
		p.stop()
	}
	c.pause(relayStopTime)
	for _, p := range c.processes {
		p.fail(stopsInTime, "Run of %v hasn't returned", p)
	}
}
