package idempubsub

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cloud.google.com/go/pubsub/v2"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// stallInterval is how long nothing must arrive or finish before that is logged. It is a variable for tests.
var stallInterval = time.Minute

// callbacks tracks the client's calls of source.receive.
type callbacks struct {
	keyed      sync.Map    // for each *pubsub.Message with an ordering key whose call is running, that key
	progressed atomic.Bool // a call has begun or ended since the last look for a stall
}

func (c *callbacks) begin(msg *pubsub.Message) {
	c.progressed.Store(true)
	if msg.OrderingKey != "" {
		c.keyed.Store(msg, msg.OrderingKey)
	}
}

func (c *callbacks) end(msg *pubsub.Message) {
	c.progressed.Store(true)
	c.keyed.Delete(msg)
}

// warnOfStalls logs when a failing message blocks its key, and no other message arrives or finishes. The later
// messages of the key wait inside the client, so neither the Receiver nor this source can count them. The line claims
// no stall, since a quiet subscription looks the same.
func (s *source) warnOfStalls(status func() idem.Status, prefetch int) {
	for backoff.Sleep(s.running, stallInterval) {
		if s.callbacks.progressed.Swap(false) || status().BackingOff == 0 { // a handler that is only slow is no stall
			continue
		}
		for _, key := range s.callbacks.keyed.Range {
			logging.Log(s.running, s.logger, slog.LevelWarn, "idempubsub: an ordering key is blocked", "queue", s.name, "key", key,
				"limit", prefetch, "hint", "if the later messages of this key fill MaxUnsettled, all other keys wait too")
			break // an outage blocks many keys, and one line is enough
		}
	}
}
