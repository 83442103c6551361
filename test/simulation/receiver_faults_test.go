package simulation

import "time"

// fault is something that goes wrong at a replica, or at all of them.
type fault struct {
	strike  faultKind
	symptom symptom // if it strikes a link
	lasts   time.Duration
}

type faultKind func(*replica, fault)

func (c *cluster) faultKinds() []faultKind {
	kinds := []faultKind{c.crash, c.deploy, c.cutBroker, c.cutBroker, c.failDependency, c.failDeadLetters, c.redriveEarly}
	if c.Guard.shared() || c.Quarantine {
		kinds = append(kinds, c.cutStore, c.cutStore, c.cutStore, c.failStore)
	}
	if c.Broker == partitionBroker {
		kinds = append(kinds, c.rebalance, c.rebalance)
	}
	return kinds
}

func (c *cluster) drawFault(d dice, kinds []faultKind) fault {
	lasts := oneOf(d, d.span(100*time.Millisecond, c.Storm), d.within(c.Storm/2))
	return fault{oneOf(d, kinds...), oneOf(d, symptoms...), lasts}
}

func (c *cluster) planFaults(d dice, kinds []faultKind) {
	for range d.IntN(8) {
		c.inject(d.within(c.Storm), oneOf(d, c.replicas...), c.drawFault(d, kinds))
	}
}

// inject has f strike after a delay. No fault outlasts the storm.
func (c *cluster) inject(delay time.Duration, r *replica, f fault) {
	f.lasts = min(f.lasts, c.Storm-c.now()-delay)
	c.after(delay, func() {
		if f.lasts > 0 && c.broken == "" {
			f.strike(r, f)
		}
	})
}

func (c *cluster) crash(r *replica, f fault) {
	r.process.note("FAULT: %v crashes", r.process)
	r.process.kill()
	r.restart.Reset(f.lasts / 4)
}

// deploy starts a new process, often while the old one still drains.
func (c *cluster) deploy(r *replica, f fault) {
	r.process.stop()
	r.restart.Reset(f.lasts / 4)
}

func (c *cluster) cutBroker(r *replica, f fault) {
	c.after(f.lasts, c.broker.changed)
	if c.Broker == deadlineBroker {
		r.brokerLink.disturb(f.symptom, f.lasts)
		return
	}
	r.brokerLink.disturb(refuses, f.lasts)
	for _, p := range c.processes {
		if p.replica == r {
			c.broker.disconnect(p)
		}
	}
}

func (c *cluster) cutStore(r *replica, f fault) { r.storeLink.disturb(f.symptom, f.lasts) }

func (c *cluster) failStore(_ *replica, f fault) {
	for _, r := range c.replicas {
		c.cutStore(r, f)
	}
}

func (c *cluster) failDependency(_ *replica, f fault) {
	c.dependencyBack = c.now() + f.lasts
	c.note("FAULT: the handler's dependency is down until %.3fs", c.dependencyBack.Seconds())
}

func (c *cluster) failDeadLetters(_ *replica, f fault) {
	c.broker.deadLettersBack = c.now() + f.lasts
	c.note("FAULT: the dead-letter queue is down until %.3fs", c.broker.deadLettersBack.Seconds())
}

func (c *cluster) redriveEarly(*replica, fault) { c.broker.redrive() }

func (c *cluster) rebalance(r *replica, f fault) { c.broker.rebalance(r.process, f.lasts/4) }
