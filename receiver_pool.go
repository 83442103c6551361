package idem

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/grouporder"
	"github.com/idem-go/idem/internal/latch"
	"github.com/idem-go/idem/internal/overtime"
	"github.com/idem-go/idem/internal/semaphore"
)

// pool decides which delivery of a Consume runs next.
type pool[D Delivery] struct {
	r              *Receiver[D]
	stopCtx        context.Context // after its end no run begins
	stop           context.CancelFunc
	handlerCtx     context.Context // for the handlers
	cancelHandlers context.CancelFunc
	workers        semaphore.Semaphore
	settling       semaphore.Semaphore
	unsettled      semaphore.Semaphore // one for each unsettled delivery
	idle           chan *task[D]       // received from by goroutines that have nothing to do
	drained        chan struct{}       // closed when superviseUntilDrained returns
	groups         *grouporder.Groups
	overtaken      func(grouporder.Member)
	tasks          sync.WaitGroup

	held     atomic.Int64           // deliveries that next has returned, and that haven't ended
	prefetch atomic.Int64           // of the latest delivery; 0 if unknown
	queue    atomic.Pointer[string] // of the first delivery, for the log
}

func newPool[D Delivery](ctx context.Context, r *Receiver[D], workers int) *pool[D] {
	workers, unsettled := r.Limits(workers)
	p := &pool[D]{
		r:         r,
		workers:   make(semaphore.Semaphore, workers),
		settling:  make(semaphore.Semaphore, workers),
		unsettled: make(semaphore.Semaphore, unsettled),
		idle:      make(chan *task[D]),
		drained:   make(chan struct{}),
		groups:    grouporder.New(),
		overtaken: r.logOvertaken,
	}
	p.stopCtx, p.stop = context.WithCancel(ctx)
	values := context.WithValue(context.WithoutCancel(ctx), settingsKey{}, consumeSettings{workers: workers, logger: r.Logger})
	values = context.WithValue(values, overtime.LimitKey{}, &p.handlerCtx)
	p.handlerCtx, p.cancelHandlers = context.WithCancel(values)
	r.monitor().workers.Add(int64(workers))
	go p.superviseUntilDrained()
	return p
}

func (p *pool[D]) capacity() Capacity {
	return Capacity{
		Workers:      cap(p.workers) - len(p.workers),
		Unsettled:    cap(p.unsettled) - int(p.held.Load()),
		MaxUnsettled: cap(p.unsettled),
	}
}

func (p *pool[D]) newLink(queue string) *Link { return p.r.NewLink(queue) }

func (p *pool[D]) close() {
	p.stop()
	p.cancelHandlers()
	<-p.drained
	p.r.monitor().workers.Add(-int64(cap(p.workers)))
}

// feed starts the deliveries that next returns. It returns nil after io.EOF and after the
// end of the context.
func (p *pool[D]) feed(next func(context.Context) (D, error)) error {
	p.r.monitor().consumes.Add(1)
	defer p.r.monitor().consumes.Add(-1)
	ctx := context.WithValue(p.stopCtx, consumerKey{}, p)
	for p.ready() {
		d, err := next(ctx)
		if err == nil {
			p.start(d)
			continue
		}
		p.unsettled.Release()
		if p.stopCtx.Err() != nil || err == io.EOF { //nolint:errorlint // a wrapped EOF tells of a broken connection
			return nil
		}
		return err
	}
	return nil
}

// ready waits for room and for an idle worker, and reports false if the context ends first.
// A message that was taken from the broker too early could have run on another replica.
func (p *pool[D]) ready() bool {
	if p.stopCtx.Err() != nil || !p.unsettled.Acquire(p.stopCtx) {
		return false
	}
	if !p.workers.Acquire(p.stopCtx) {
		p.unsettled.Release()
		return false
	}
	p.workers.Release()
	return true
}

// start gives a delivery its task, and the task a goroutine once its turn has come.
func (p *pool[D]) start(d D) {
	t := newTask(p.stopCtx, p.handlerCtx, p.r, d)
	if p.queue.Load() == nil {
		queue := t.id.Destination
		p.queue.Store(&queue)
	}
	if d, ok := Delivery(d).(Prefetcher); ok {
		p.prefetch.Store(int64(d.Prefetch()))
	}
	p.held.Add(1)
	p.tasks.Add(1)
	t.turn = turn{
		worker: semaphore.Permit{Of: p.workers}, settling: semaphore.Permit{Of: p.settling},
		groups: p.groups, overtaken: p.overtaken,
	}
	t.groupErr = t.joinGroup()
	if !t.turn.ticket.MayRun() {
		p.park(t)
		return
	}
	t.awaitWorker() // here, so that next isn't called before another one is idle
	p.spawn(t)
}

// park lets t wait for its group without a goroutine, until it may run or has to leave.
func (p *pool[D]) park(t *task[D]) {
	t.claim.beginWatch(t.id)
	ticket := t.turn.ticket // t may be gone as soon as it is lost
	stopWatching := latch.AfterFunc(t.lossCtx, func() { p.spawn(t) })
	p.groups.Park(ticket, &parkedTask[D]{p, t, stopWatching})
}

// parkedTask is a task that waits for its group.
type parkedTask[D Delivery] struct {
	pool         *pool[D]
	task         *task[D]
	stopWatching func() bool // false if the task is lost, and has been spawned for that
}

func (w *parkedTask[D]) Wake() {
	if w.stopWatching() {
		w.pool.spawn(w.task)
	}
}

// spawn runs t on an idle goroutine, whose stack has grown already, or else on a new one.
func (p *pool[D]) spawn(t *task[D]) {
	select {
	case p.idle <- t:
	default:
		go p.runAll(t)
	}
}

// runAll runs t, and then other tasks until the context ends.
func (p *pool[D]) runAll(t *task[D]) {
	for {
		for t != nil {
			t = p.run(t)
		}
		select {
		case t = <-p.idle:
		case <-p.stopCtx.Done():
			return
		}
	}
}

// run returns the next task of t's group, if that is the caller's to run. To stay on one goroutine
// is much cheaper than to wake another.
func (p *pool[D]) run(t *task[D]) *task[D] {
	defer func() {
		grouporder.Wake(t.turn.successor) // also after runtime.Goexit
		t.free()
		p.held.Add(-1)
		p.unsettled.Release()
		p.tasks.Done()
	}()
	t.handle()
	if next, ok := t.turn.successor.(*parkedTask[D]); ok && next.stopWatching() {
		t.turn.successor = nil
		return next.task
	}
	return nil
}

// superviseUntilDrained warns of stalls until the stop. Then it ends the handlers' context
// when Drain is over.
func (p *pool[D]) superviseUntilDrained() {
	defer close(p.drained)
	p.warnOfStalls()
	p.groups.Stop()
	backoff.Sleep(p.handlerCtx, p.r.drain())
	p.cancelHandlers()
}

// wait returns when all deliveries are settled, or a second after the end of the handlers'
// context. A handler that still runs then keeps its claim until it returns.
func (p *pool[D]) wait() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	stop := context.AfterFunc(p.handlerCtx, func() { time.AfterFunc(time.Second, cancel) })
	defer stop()
	go func() {
		p.tasks.Wait()
		cancel()
	}()
	<-ctx.Done()
	if p.held.Load() > 0 {
		p.r.warn(p.handlerCtx, "idem: Drain is over, and Consume returns with deliveries unsettled",
			"deliveries", p.held.Load(), "running", p.r.Status().Running)
	}
}

// Capacity is what a Consume could take now. An adapter sizes its fetches by it.
type Capacity struct {
	Workers      int // that are idle; a message that waits or backs off takes none
	Unsettled    int // how many more deliveries it may hold
	MaxUnsettled int // how many it may hold in all
}

// consumer is the Consume behind the context that next gets.
type consumer interface {
	capacity() Capacity
	newLink(queue string) *Link
}

type consumerKey struct{}

// CapacityFrom returns the current capacity of the Consume that gave ctx to its next function.
// It may be called from any goroutine. For another context it is one message, with the
// default MaxUnsettled.
func CapacityFrom(ctx context.Context) Capacity {
	if c, ok := ctx.Value(consumerKey{}).(consumer); ok {
		return c.capacity()
	}
	return Capacity{Workers: 1, Unsettled: 1, MaxUnsettled: MaxUnsettled}
}

// NewLinkFrom is [Receiver.NewLink] for a next function, which doesn't know its Receiver. It
// returns nil if ctx doesn't come from a Consume.
func NewLinkFrom(ctx context.Context, queue string) *Link {
	if c, ok := ctx.Value(consumerKey{}).(consumer); ok {
		return c.newLink(queue)
	}
	return nil
}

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
