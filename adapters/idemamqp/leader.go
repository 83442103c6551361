package idemamqp

import (
	"errors"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	amqp "github.com/rabbitmq/amqp091-go"
)

// leaderlessProbes in a row are reported. Fewer may be an election, or a leader that is slow.
const leaderlessProbes = 3

var errNoLeader = errors.New("the quorum queue has no leader that responds; most of its nodes may be down")

// watchLeader tells the link while a quorum queue has no leader. The broker keeps the consumer
// then, so the queue looks idle, except that it counts no consumers.
func (s *session) watchLeader(interval time.Duration, inspect func(*amqp.Connection, string) (amqp.Queue, error)) {
	c := s.consumer
	var received int64
	for failures := 0; backoff.Sleep(s.life, interval); {
		before := received
		received = s.received.Load()
		leaderless := false
		if received == before {
			state, err := inspect(s.conn, c.queue)
			leaderless = err == nil && state.Consumers == 0
		}
		switch {
		case s.isLost(), s.handedOver.Load(): // after a handover the queue may have no consumer
			return
		case leaderless:
			failures++
			if failures >= leaderlessProbes {
				c.link.Down(c.stopCtx, errNoLeader)
			}
		case failures > 0:
			failures = 0
			c.link.Up(c.stopCtx)
		}
	}
}
