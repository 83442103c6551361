package simulation

import (
	"cmp"
	"time"

	"github.com/idem-go/idem"
)

// settings are those of a cluster. The fields are exported so that fmt prints durations as such.
type settings struct {
	Replicas   int
	Storm      time.Duration // messages are published, and faults happen, for this long
	LongestRun time.Duration
	Latency    time.Duration

	Broker            brokerKind
	Prefetch          int
	AckDeadline       time.Duration
	RequeueDelay      time.Duration
	DeliveryLimit     int  // 0 is none
	BrokerDeadLetters bool // at the limit; otherwise the broker drops the message
	DeadLetterQueue   bool // without one, Reject fails

	Guard   guardKind
	Wrapped bool // in a user's type, which has only the methods of the interface
	Lease   time.Duration

	FullStore bool // while it refuses writes it still deletes, as Redis does

	Quarantine       bool
	QuarantineMaxRun time.Duration

	Batch       idem.BatchOptions // without a Size, there are no batches
	BatchErrors bool              // the handler returns them, instead of the first failure

	Workers, MaxUnsettled, MaxAttempts, Groups int
	Timeout, HoldTimeout, Drain                time.Duration
	Backoff                                    time.Duration // constant; 0 is the default
}

type brokerKind string

const (
	plainBroker     brokerKind = "plain"      // tells of a loss only when it is asked
	sessionBroker   brokerKind = "sessions"   // like RabbitMQ: deliveries are lost with their connection
	deadlineBroker  brokerKind = "deadlines"  // like JetStream, SQS and Redis: each is lost unless it is extended
	partitionBroker brokerKind = "partitions" // like Kafka: each group belongs to one replica at a time
)

type guardKind string

const (
	noGuard     guardKind = "none"
	memoryGuard guardKind = "memory"
	failOpen    guardKind = "fail-open"
	failClosed  guardKind = "fail-closed"
)

func (g guardKind) shared() bool { return g == failOpen || g == failClosed }

// What the documentation says of idem's timing.
const (
	memoryWindow   = 5 * time.Minute / 2 // the guaranteed half
	redeliveryWait = 35 * time.Second    // of a group
	guardPoll      = time.Second / 4     // for another replica's claim
	guardRecovery  = 2 * time.Second     // two attempts that hang, the wait for a probe, and a backoff
)

func drawSettings(d dice) settings {
	s := settings{
		Replicas:     oneOf(d, 1, 2, 2, 2, 3),
		Storm:        d.span(10*time.Second, 2*time.Minute),
		Latency:      oneOf(d, 0, 0, 5*time.Millisecond),
		Workers:      oneOf(d, 1, 1, 2, 4),
		MaxUnsettled: oneOf(d, 0, 0, 0, 1, 3, 6),
		MaxAttempts:  oneOf(d, 0, 1, 2, 3, 5, 5, 12),
		Groups:       oneOf(d, 0, 0, 1, 3),
		Timeout:      oneOf(d, 0, 0, 2*time.Second, 20*time.Second),
		HoldTimeout:  oneOf(d, 0, 5*time.Second, 15*time.Second, time.Minute),
		Drain:        oneOf(d, 0, time.Second, 5*time.Second),
		Backoff:      oneOf(d, 0, 0, 500*time.Millisecond, 4*time.Second, 20*time.Second),
	}
	if d.IntN(200) == 0 { // long enough for the default timeouts, and twenty times as costly
		s.Storm, s.HoldTimeout, s.Backoff = 25*time.Minute, 0, 0
	}
	s.LongestRun = oneOf(d, time.Second, s.Storm/4, s.Storm)
	s.drawBroker(d)
	s.drawGuard(d)
	return s
}

func (s *settings) drawBroker(d dice) {
	s.Broker = oneOf(d, plainBroker, sessionBroker, sessionBroker, deadlineBroker, deadlineBroker, partitionBroker)
	s.Prefetch = oneOf(d, 2, 5, 100, 100)
	s.DeadLetterQueue = d.percent(85)
	if s.Broker == deadlineBroker {
		s.AckDeadline = oneOf(d, 6*time.Second, 30*time.Second)
		s.RequeueDelay = oneOf(d, time.Second, 30*time.Second)
	}
	if (s.Broker == sessionBroker || s.Broker == deadlineBroker) && d.percent(50) {
		s.DeliveryLimit = oneOf(d, 2, 3, 6)
		s.BrokerDeadLetters = d.percent(50)
	}
}

func (s *settings) drawGuard(d dice) {
	s.Guard = oneOf(d, noGuard, memoryGuard, memoryGuard, failOpen, failOpen, failClosed, failClosed, failClosed)
	s.Wrapped = s.Guard != noGuard && d.percent(40)
	switch {
	case s.Guard.shared():
		s.Lease = oneOf(d, 2*time.Second, 6*time.Second, 15*time.Second)
		s.FullStore = d.percent(50)
	case s.Guard == memoryGuard:
		s.Lease = oneOf(d, time.Hour, 2*(s.LongestRun+selfSettleTimeout)+time.Second) // the least that WithLease advises
	}
}

func (s *settings) holdTimeout() time.Duration { return cmp.Or(s.HoldTimeout, 15*time.Minute) }
func (s *settings) drain() time.Duration       { return cmp.Or(s.Drain, 30*time.Second) }
func (s *settings) maxUnsettled() int          { return cmp.Or(s.MaxUnsettled, 1000) }
func (s *settings) workers() int               { return min(s.Workers, s.maxUnsettled()) }

// backoff returns the bounds of the backoff after an attempt.
func (s *settings) backoff(attempt int) (least, most time.Duration) {
	if s.Backoff > 0 {
		return s.Backoff, s.Backoff
	}
	d := min(100*time.Millisecond<<min(attempt-1, 10), 30*time.Second)
	return d - d/8, d + d/8
}
