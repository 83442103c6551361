package simulation

import (
	"context"
	"errors"
	"runtime"
	"time"

	"github.com/idem-go/idem"
)

// run is one call of the handler.
type run struct {
	delivery   *delivery
	claim      *claim // that its process had in the store at the start; may be nil
	failsOpen  bool   // its guard was entitled to let it begin without a claim
	start, end moment
	result     result // empty until the end
	quarantinedRun
	batchedRun
}

type result string

const (
	succeeds         result = "succeeds"
	findsDuplicate   result = "returns ErrDuplicate"
	fails            result = "fails"
	panics           result = "panics"
	exitsGoroutine   result = "calls Goexit"
	failsTransiently result = "returns Transient"
	asksRequeue      result = "returns Requeue"
	asksReject       result = "returns Reject"
	postpones        result = "returns Postpone"
	acksItself       result = "returns after its own Ack"
	requeuesItself   result = "returns after its own Requeue"
	rejectsItself    result = "returns after its own Reject"
	killsProcess     result = "kills its process"
)

func (r result) isSuccess() bool { return r == succeeds || r == findsDuplicate || r == acksItself }
func (r result) isFailure() bool { return r == fails || r == panics || r == exitsGoroutine }

const selfSettleTimeout = time.Second

var errHandler = errors.New("the handler has failed")

// handle is the user's handler.
func (p *process) handle(ctx context.Context, adapted adaptedDelivery) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		return nil
	}
	r := p.beginRun(adapted.model())
	p.endRun(r, p.perform(ctx, r, p.cluster.nextStep(r.delivery.job)))
	return r.result.signal()
}

func (p *process) beginRun(d *delivery) *run {
	r := &run{delivery: d, claim: p.claimOf(d.job), failsOpen: p.mayFailOpen(), start: p.now(), end: never}
	p.note("%v runs", d)
	d.checkMayRun()
	d.checkRunAnnounced(true)
	d.checkRetry()
	d.checkOrder()
	r.checkClaim()
	r.checkOnce()
	p.running, d.runs, d.job.runs = append(p.running, r), append(d.runs, r), append(d.job.runs, r)
	return r
}

func (p *process) endRun(r *run, res result) {
	if p.dead {
		return
	}
	p.note("%v %s", r.delivery, res)
	r.end, r.result = p.now(), res
	p.running = without(p.running, r)
	p.cluster.lastProgress = p.now()
}

func (p *process) perform(ctx context.Context, r *run, s step) result {
	if s.fault != nil {
		p.cluster.inject(s.faultAfter, p.replica, *s.fault)
	}
	err := p.work(ctx, s)
	r.checkContext(ctx)
	if err != nil || p.dead {
		return fails
	}
	return r.delivery.takeEffect(s.result)
}

// work lets the step's time pass. It returns an error if it is interrupted.
func (p *process) work(ctx context.Context, s step) error {
	work, interrupt := context.WithCancel(p.life)
	defer interrupt()
	if !s.ignoresContext {
		defer context.AfterFunc(ctx, interrupt)()
	}
	return p.sleep(work, s.takes)
}

// takeEffect does what a handler does before it returns res. It returns another result if that fails.
func (d *delivery) takeEffect(res result) result {
	d.job.done = d.job.done || res.isSuccess()
	switch {
	case res == killsProcess:
		d.killProcess()
	case res == postpones:
		d.broker.publish(d.job)
	case res == acksItself && !d.settleInHandler(idem.Ack):
		return succeeds
	case res == requeuesItself && !d.settleInHandler(idem.Requeue), res == rejectsItself && !d.settleInHandler(idem.Reject):
		return failsTransiently
	}
	return res
}

func (d *delivery) settleInHandler(o idem.Outcome) bool {
	ctx, cancel := context.WithTimeout(context.Background(), selfSettleTimeout)
	defer cancel()
	return d.settle(ctx, o) == nil
}

// signal tells the Receiver of the result.
func (r result) signal() error {
	switch r {
	case panics:
		panic(errHandler)
	case exitsGoroutine:
		runtime.Goexit()
	case fails, acksItself: // the handler's own settlement decides, whatever it returns
		return errHandler
	case findsDuplicate:
		return idem.ErrDuplicate
	case failsTransiently:
		return idem.Transient(errHandler)
	case asksRequeue:
		return idem.WithOutcome(errHandler, idem.Requeue)
	case asksReject:
		return idem.WithOutcome(errHandler, idem.Reject)
	case postpones:
		return idem.WithOutcome(nil, idem.Postpone)
	}
	return nil
}
