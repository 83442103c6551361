package simulation

import (
	"context"
	"strconv"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

const (
	queueName    = "orders"
	guardName    = "billing"
	closeTimeout = 10 * time.Second
)

// replica is a machine, on which one process follows another.
type replica struct {
	name                  string
	brokerLink, storeLink *link
	process               *process // the latest
	starts                int
	restart               *time.Timer
}

// process is a user's program: a guard, a Receiver and one call of Consume.
type process struct {
	actor
	*settings
	cluster *cluster
	replica *replica

	guard    measuredGuard // without the user's wrapper; may be nil
	receiver *idem.Receiver[adaptedDelivery]

	life               context.Context
	endLife, interrupt context.CancelFunc
	stoppedAt          moment

	wake        chan struct{} // the broker may have a message
	fetching    bool          // Consume is calling next
	rebalancing bool

	deliveries []*delivery // in the order of their arrival
	held       []*delivery // those that the Receiver hasn't finished with
	running    []*run
	claims     map[idemstore.Token]*claim // all that it has written
}

type measuredGuard interface {
	idem.IdempotencyGuard
	Stats() idem.Stats
}

func (c *cluster) addReplica(name string) {
	r := &replica{
		name:       name,
		brokerLink: c.newLink(name+"'s link to the broker", c.Latency),
		storeLink:  c.newLink(name+"'s link to the store", c.Latency),
	}
	r.restart = c.after(never, func() { c.startProcess(r) })
	c.replicas = append(c.replicas, r)
	c.startProcess(r)
}

func (c *cluster) startProcess(r *replica) {
	r.starts++
	p := &process{
		actor: actor{world: c.world, name: r.name + strconv.Itoa(r.starts)}, settings: &c.settings, cluster: c, replica: r,
		stoppedAt: never, wake: make(chan struct{}, 1), claims: map[idemstore.Token]*claim{},
	}
	var err error
	if p.guard, err = p.newGuard(); err != nil {
		panic(err)
	}
	p.receiver = p.newReceiver()
	p.life, p.endLife = context.WithCancel(context.Background())
	ctx, interrupt := context.WithCancel(p.life)
	p.interrupt = interrupt
	r.process, c.processes = p, append(c.processes, p)
	c.after(0, func() { p.main(ctx) })
}

func (p *process) newGuard() (measuredGuard, error) {
	// The window outlasts each seed, so that it excuses nothing.
	shared := []idemstore.Option{idemstore.WithLease(p.Lease), idemstore.WithWindow(24 * time.Hour), idemstore.WithLogger(p.logger())}
	switch p.Guard {
	case memoryGuard:
		return idem.NewGenerational(idem.WithLease(p.Lease), idem.WithLogger(p.logger()))
	case failOpen:
		return idemstore.NewGuard(storeClient{p}, guardName, shared...)
	case failClosed:
		return idemstore.NewGuard(storeClient{p}, guardName, append(shared, idemstore.FailClosed())...)
	default:
		return nil, nil
	}
}

func (p *process) newReceiver() *idem.Receiver[adaptedDelivery] {
	r := &idem.Receiver[adaptedDelivery]{
		Guard: p.guard, Handle: p.handle, Observe: p.observe, Logger: p.logger(),
		MaxAttempts: p.MaxAttempts, MaxUnsettled: p.MaxUnsettled,
		Timeout: p.Timeout, HoldTimeout: p.HoldTimeout, Drain: p.Drain,
	}
	if p.Quarantine {
		r.Handle = p.newQuarantine()
	}
	if p.Batch.Size > 0 {
		r.Handle = p.newBatch()
	}
	if p.Wrapped {
		r.Guard = struct{ idem.IdempotencyGuard }{p.guard}
	}
	if p.Backoff > 0 {
		r.Backoff = func(int) time.Duration { return p.Backoff }
	}
	if p.Groups > 0 && p.Broker != partitionBroker { // whose deliveries name their group
		r.Group = func(d adaptedDelivery) string { return d.model().job.group }
	}
	return r
}

func (p *process) main(ctx context.Context) {
	p.note("%v starts", p)
	var err error
	p.unlocked(func() { err = p.receiver.Consume(ctx, p.Workers, p.next) })
	p.checkStop(err)
	drained := len(p.held) == 0
	if p.closeGuard() == nil && drained {
		p.checkCleanExit()
	}
	p.note("%v exits", p)
	p.kill()
}

func (p *process) closeGuard() (err error) {
	if guard, ok := p.guard.(*idemstore.Guard); ok {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		p.unlocked(func() { err = guard.Close(ctx) })
	}
	return err
}

func (p *process) stop() {
	p.note("%v is told to stop", p)
	p.stoppedAt = min(p.stoppedAt, p.now())
	p.interrupt()
}

func (p *process) kill() {
	p.dead = true
	p.endLife()
	for _, r := range p.running {
		r.end = min(r.end, p.now())
		r.diedAlone = p.Quarantine && r.isAlone()
	}
	p.cluster.processes = without(p.cluster.processes, p)
	if p.Broker != deadlineBroker {
		p.cluster.broker.disconnect(p)
	}
}
