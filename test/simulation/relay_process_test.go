package simulation

import (
	"context"
	"strconv"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

type relayReplica struct {
	name                  string
	brokerLink, storeLink *link
	process               *relayProcess // the latest
	starts                int
	restart               *time.Timer
}

// relayProcess is a user's program: one call of Relay.Run.
type relayProcess struct {
	actor
	cluster *relayCluster
	replica *relayReplica

	interrupt context.CancelFunc
	stoppedAt moment

	token       string
	leaseEnd    moment         // as the store has last granted it
	interrupted bool           // it has crashed, or offered its lease, perhaps with batches under way
	unreported  map[string]int // confirmations without an event, by id
}

func (c *relayCluster) addReplica(name string) {
	r := &relayReplica{
		name:       name,
		brokerLink: c.newLink(name+"'s link to the broker", c.Latency+time.Millisecond),
		storeLink:  c.newLink(name+"'s link to the store", c.Latency),
	}
	r.restart = c.after(never, func() { c.startProcess(r) })
	c.replicas = append(c.replicas, r)
	c.startProcess(r)
}

func (c *relayCluster) startProcess(r *relayReplica) {
	r.starts++
	ctx, interrupt := context.WithCancel(context.Background())
	p := &relayProcess{
		actor: actor{world: c.world, name: r.name + strconv.Itoa(r.starts)}, cluster: c, replica: r,
		interrupt: interrupt, stoppedAt: never, unreported: map[string]int{},
	}
	r.process, c.processes = p, append(c.processes, p)
	// So the dice decide which relay gets the lease, not the scheduler.
	c.after(r.storeLink.dice.within(time.Millisecond), func() { p.main(ctx) })
}

func (p *relayProcess) main(ctx context.Context) {
	p.note("%v starts", p)
	p.stoppedAt = max(p.stoppedAt, p.now()) // a stop before the start counts from here
	c := p.cluster
	relay := &idemoutbox.Relay{
		Store: outboxClient{p}, Publisher: idemoutbox.PublisherFunc(p.publish), Observe: p.observe, Logger: p.logger(),
		Lease: c.Lease, PollInterval: c.PollInterval, Timeout: c.Timeout, BatchSize: c.BatchSize,
	}
	var err error
	p.unlocked(func() { err = relay.Run(ctx) })
	p.checkStop(err)
	p.note("%v exits", p)
	p.kill()
}

func (p *relayProcess) stop() {
	p.note("%v is told to stop", p)
	p.stoppedAt = min(p.stoppedAt, p.now())
	p.interrupt()
}

func (p *relayProcess) kill() {
	p.dead = true
	p.interrupt()
	p.cluster.processes = without(p.cluster.processes, p)
}
