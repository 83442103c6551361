package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// quarantinedRun is the part of a run that only Quarantine has. There a run is a call of the
// Receiver's Handle, within which the user's handler may be called later, or not at all.
type quarantinedRun struct {
	overtime    time.Duration // from the start until the user's handler was called
	inHandler   bool
	provisional result // what the run ends with, as far as is known
	verdict     bool   // Quarantine has tried to reject the message
	diedAlone   bool
}

func (s *settings) drawQuarantine(d dice) {
	if s.Quarantine = s.DeadLetterQueue && d.percent(25); !s.Quarantine {
		return
	}
	s.QuarantineMaxRun = oneOf(d, 20*time.Second, 5*time.Minute)
	if s.Guard == memoryGuard {
		s.Lease = time.Hour // a run includes its wait
	}
}

// planKillers makes some jobs kill their process, until the handler is fixed.
func (c *cluster) planKillers(d dice) {
	if !c.Quarantine {
		return
	}
	for range d.IntN(4) {
		j := oneOf(d, c.jobs...)
		j.lasting, j.killsAfter = killsProcess, d.span(time.Millisecond, 15*time.Second)
	}
}

// newQuarantine returns the Receiver's Handle.
func (p *process) newQuarantine() func(context.Context, adaptedDelivery) error {
	quarantine := idemstore.Quarantine(storeClient{p}, guardName, p.handleInQuarantine,
		idemstore.WithQuarantineMaxRun(p.QuarantineMaxRun), idemstore.WithQuarantineLogger(p.logger()))
	return func(ctx context.Context, adapted adaptedDelivery) (err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.dead {
			return nil
		}
		r := p.beginRun(adapted.model())
		r.provisional = failsTransiently
		defer func() { p.endRun(r, r.provisional) }()
		p.unlocked(func() { err = quarantine(ctx, adapted) })
		r.checkQuarantineResult(err)
		return err
	}
}

// handleInQuarantine is the user's handler.
func (p *process) handleInQuarantine(ctx context.Context, adapted adaptedDelivery) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		return nil
	}
	d := adapted.model()
	r := d.runs[len(d.runs)-1]
	p.note("%v passes Quarantine", d)
	if d.past(d.lostAt) {
		d.fail(runIsAllowed, "%v is lost", d)
	}
	r.overtime, r.inHandler = p.now()-r.start, true
	p.checkSuspectsRunAlone()
	r.provisional = p.perform(ctx, r, p.cluster.nextStep(d.job))
	r.inHandler = false
	return r.provisional.signal()
}

// settleForQuarantine is Quarantine's call of Reject.
func (d *delivery) settleForQuarantine(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	r := d.runs[len(d.runs)-1]
	d.note("%v is quarantined", d)
	r.checkVerdict()
	r.verdict = true
	err := d.settle(ctx, idem.Reject)
	if err == nil {
		r.provisional = rejectsItself
	}
	return err
}

// killProcess is the effect of d's handler. A supervisor starts another process.
func (d *delivery) killProcess() {
	d.note("%v %s", d, killsProcess)
	d.checkKill()
	d.cluster.lastProgress = d.now() // a step towards the verdict; checkKill bounds their number
	if d.replica.process == d.process && d.stoppedAt == never {
		d.replica.restart.Reset(time.Second)
	}
	d.kill()
}

// isWatched reports whether r is in the user's handler, and hasn't outlasted QuarantineMaxRun.
func (r *run) isWatched() bool {
	return r.inHandler && !r.delivery.reached(r.start+r.overtime+r.delivery.QuarantineMaxRun)
}

func (r *run) isAlone() bool {
	return !slices.ContainsFunc(r.delivery.running, func(other *run) bool { return other != r && other.isWatched() })
}
