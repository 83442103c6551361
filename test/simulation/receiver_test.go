package simulation

import (
	"slices"
	"time"
)

// cluster is a service whose replicas consume one queue.
type cluster struct {
	*world
	settings
	broker    *broker
	claims    claimTable
	replicas  []*replica
	processes []*process // that are alive
	jobs      []*job

	dependencyBack moment // until then, each run fails with a Transient error
	fixed          bool   // no job fails any more
	lastProgress   moment // a run ended, or a message left the queue
}

// playReceivers is the plot of each seed: a storm of faults, a calm, a redrive, and a stop.
func playReceivers(w *world) {
	d := w.diceFor("plot")
	c := &cluster{world: w, settings: drawSettings(d), claims: claimTable{}}
	c.drawQuarantine(w.diceFor("quarantine"))
	c.drawBatches(w.diceFor("batches"))
	c.broker = newBroker(c)
	c.note("%+v", c.settings)
	for i := range c.Replicas {
		c.addReplica(string(rune('A' + i)))
	}
	kinds := someOf(d, c.faultKinds()...)
	c.planJobs(d, kinds)
	c.planKillers(w.diceFor("killers"))
	c.planFaults(d, kinds)
	for !c.past(c.Storm) && c.broken == "" {
		c.inspectAfter(d.within(c.Storm / 10))
	}

	c.note("the faults are over")
	c.awaitEmptyQueue()

	c.note("the handler is fixed")
	c.fixed = true
	for len(c.broker.deadLetters) > 0 && c.broken == "" {
		c.broker.redrive()
		c.awaitEmptyQueue()
	}
	c.checkAllDone()
	c.shutDown()
}

// inspectAfter lets d pass, and checks the state of each process.
func (c *cluster) inspectAfter(d time.Duration) {
	c.pause(d)
	for _, p := range c.processes {
		p.checkStatus()
		p.checkStats()
		p.checkNotIdling()
		for _, r := range p.running {
			r.checkClaimWritten()
		}
	}
}

func (c *cluster) awaitEmptyQueue() {
	// A call that hangs, a redelivery, a lease and a backoff can follow one another.
	const longestStall = 150 * time.Second
	c.lastProgress = c.now()
	for step := 50 * time.Millisecond; len(c.broker.queue) > 0 && c.broken == ""; step = min(2*step, 5*time.Second) {
		c.inspectAfter(step)
		running := slices.ContainsFunc(c.processes, func(p *process) bool { return len(p.running) > 0 })
		if !running && c.past(c.lastProgress+longestStall) || c.past(c.Storm+2*time.Hour) {
			c.fail(progress, "the queue still has %v", slices.Clone(c.broker.queue))
		}
	}
}

func (c *cluster) checkAllDone() {
	for _, j := range c.jobs {
		if !j.done && !j.dropped {
			c.fail(nothingLost, "%v is gone, and was never done", j)
		}
	}
}

func (c *cluster) shutDown() {
	for _, r := range c.replicas {
		r.restart.Stop()
	}
	for _, p := range c.processes {
		p.stop()
	}
	c.inspectAfter(c.drain() + time.Second + closeTimeout + time.Second)
	for _, p := range slices.Clone(c.processes) {
		p.fail(stopsInTime, "%v hasn't exited", p)
		p.kill()
	}
}

func without[T comparable](list []T, v T) []T {
	return slices.DeleteFunc(list, func(other T) bool { return other == v })
}

func count[T any](list []T, matches func(T) bool) (n int) {
	for _, v := range list {
		if matches(v) {
			n++
		}
	}
	return n
}
