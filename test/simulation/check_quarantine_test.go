package simulation

import (
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// markRecovery is how long Quarantine can take to use its store again: a call that hangs or comes
// late, and a backoff.
const markRecovery = 2*time.Second + maxLateness + 6*time.Second

// checkVerdict checks that the message has died twice alone since its marks were last removed. So a
// message that kills the process gets no other message rejected. A mark that a fault of the store
// has left behind, or kept from being renewed, looks like a death.
func (r *run) checkVerdict() {
	d, deaths := r.delivery, 0
	for _, earlier := range slices.Backward(d.job.runs) {
		if earlier.verdict && earlier.result == rejectsItself && earlier.end < r.start && !earlier.metStoreFault() {
			break
		}
		if earlier != r && (earlier.diedAlone || earlier.metStoreFault()) {
			deaths++
		}
	}
	if deaths < 2 {
		d.fail(rejectionEarned, "%v is quarantined after %d deaths alone", d, deaths)
	}
}

func (r *run) metStoreFault() bool {
	link := r.delivery.replica.storeLink
	return link.downtime(r.start, min(r.end, link.now())+time.Nanosecond, markRecovery) > 0
}

// checkSuspectsRunAlone finds suspects by their marks, of which a faulty store may have too many.
func (p *process) checkSuspectsRunAlone() {
	if len(p.replica.storeLink.outages) > 0 {
		return
	}
	for _, r := range p.running {
		id := r.delivery.job.id
		for _, number := range []string{"1", "2"} {
			mark := p.cluster.lookup(idemstore.NewID("quarantine", guardName, id.ID, id.Destination, number))
			if mark != nil && p.claims[mark.Token] == mark && r.isWatched() && !r.isAlone() {
				p.fail(suspectAlone, "%v is a suspect, and runs beside another message", r.delivery)
			}
		}
	}
}

// checkKill checks that after the faults each message kills four processes at most.
func (d *delivery) checkKill() {
	if j := d.job; d.lastRun().start > d.Storm+markRecovery {
		if j.calmKills++; j.calmKills > 4*j.messages {
			d.fail(crashesEnd, "the %d messages of %v have killed %d processes since the faults", j.messages, j, j.calmKills)
		}
	}
}

// checkQuarantineResult checks that a message that has only waited uses up no attempt. Neither does
// one whose overtime is cut short.
func (r *run) checkQuarantineResult(err error) {
	d := r.delivery
	switch transient := idem.IsTransient(err); {
	case r.provisional == failsTransiently && !transient:
		d.fail(rejectionEarned, "%v has waited, and returns %v", d, err)
	case r.provisional == fails && transient && r.overtime > 0 && d.reached(d.overtimeCutAt(r.start)):
		r.provisional = failsTransiently
	case r.provisional == fails && transient:
		d.fail(resultHeeded, "the failure of %v doesn't count", d)
	}
}
