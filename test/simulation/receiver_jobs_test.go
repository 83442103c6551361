package simulation

import (
	"strconv"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// job is a piece of work that should be done once. Several messages may carry it.
type job struct {
	name    string
	id      idem.Identity
	claimID idemstore.ID
	group   string
	script  []step // for its first runs during the storm
	lasting result // of all other runs, until the handler is fixed

	killsAfter time.Duration // into a run, if lasting is killsProcess
	calmKills  int
	messages   int
	deliveries []*delivery
	runs       []*run
	done       bool
	dropped    bool // at the broker's delivery limit; checkRequeue sees to it that idem isn't to blame
}

func (j *job) String() string { return j.name }

func (j *job) hasID() bool { return j.id.ID != "" }

// step is what the handler does in one run.
type step struct {
	takes          time.Duration
	ignoresContext bool
	result         result

	// Faults at random times would seldom hit the moments that matter.
	fault      *fault // strikes the replica of this run; may be nil
	faultAfter time.Duration
}

func (c *cluster) planJobs(d dice, kinds []faultKind) {
	results := someOf(d, succeeds, succeeds, fails, fails, panics, exitsGoroutine, failsTransiently, failsTransiently,
		asksRequeue, asksReject, postpones, findsDuplicate, acksItself, requeuesItself, rejectsItself)
	spread := oneOf(d, time.Second, c.Storm/2)
	if c.Batch.Size > 0 {
		spread = 20 * time.Millisecond // so that batches form
	}
	for i := range 2 + d.IntN(10) {
		j := c.drawJob(d, "j"+strconv.Itoa(i+1))
		for range d.IntN(5) {
			j.script = append(j.script, c.drawStep(d, results, kinds))
		}
		c.jobs = append(c.jobs, j)

		at, publish := d.within(spread), func() { c.broker.publish(j) }
		c.after(at, publish)
		for range oneOf(d, 0, 0, 1, 1, 2) {
			c.after(at+d.span(time.Millisecond, c.Storm/2), publish)
		}
	}
}

func (c *cluster) drawJob(d dice, name string) *job {
	j := &job{name: name, id: idem.IDAt(name, queueName), lasting: succeeds}
	if d.percent(5) {
		j.name, j.id.ID = name+"(no id)", ""
	}
	j.claimID = idemstore.GuardID(guardName, j.id)
	if c.Groups > 0 && d.percent(85) {
		j.group = "g" + strconv.Itoa(1+d.IntN(c.Groups))
	}
	if d.percent(25) {
		j.lasting = oneOf(d, fails, fails, asksReject, asksRequeue, failsTransiently)
	}
	// Without an id the backoff starts anew with each delivery, and thousands would swamp the checks.
	if !j.hasID() && j.lasting == asksRequeue && c.Storm > 30*time.Second {
		j.lasting = failsTransiently
	}
	return j
}

func (c *cluster) drawStep(d dice, results []result, kinds []faultKind) step {
	s := step{
		takes:          oneOf(d, time.Millisecond, d.span(time.Millisecond, c.LongestRun), d.span(c.LongestRun/20, c.LongestRun)),
		ignoresContext: d.percent(30),
		result:         oneOf(d, results...),
	}
	if d.percent(20) {
		f := c.drawFault(d, kinds)
		s.fault, s.faultAfter = &f, oneOf(d, d.within(s.takes), s.takes, s.takes+d.span(time.Millisecond, time.Second))
	}
	return s
}

// nextStep returns what the next run of j does.
func (c *cluster) nextStep(j *job) step {
	s := step{takes: 10 * time.Millisecond, result: succeeds}
	switch storm := !c.reached(c.Storm); {
	case !c.reached(c.dependencyBack):
		s.result = failsTransiently
	case storm && len(j.script) > 0:
		s, j.script = j.script[0], j.script[1:]
	case storm, !c.fixed && c.endsAsDeadLetter(j):
		s.result = j.lasting
	}
	if s.result == killsProcess {
		s.takes, s.ignoresContext = j.killsAfter, true
	}
	return s
}

// endsAsDeadLetter reports whether j has to leave the queue even if it never succeeds.
func (c *cluster) endsAsDeadLetter(j *job) bool {
	switch j.lasting {
	case fails:
		return c.DeadLetterQueue && c.MaxAttempts > 0 && j.hasID()
	case asksReject:
		return c.DeadLetterQueue
	case asksRequeue:
		return c.BrokerDeadLetters
	case killsProcess:
		return j.hasID()
	default:
		return false
	}
}
