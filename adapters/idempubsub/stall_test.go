package idempubsub

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cloud.google.com/go/pubsub/v2"
	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

func TestOnlyABlockedKeyWithoutProgressIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Log
		s := &source{logger: log.Logger()}
		s.running, s.stop = context.WithCancel(t.Context())
		defer s.stop()
		var backingOff atomic.Int32
		backingOff.Store(1)
		go s.warnOfStalls(func() idem.Status { return idem.Status{BackingOff: int(backingOff.Load())} }, 1000)
		time.Sleep(stallInterval / 2) // all times are simulated
		warningsIn := func(intervals time.Duration) int {
			before := len(log.Lines("an ordering key is blocked"))
			time.Sleep(intervals * stallInterval)
			return len(log.Lines("an ordering key is blocked")) - before
		}
		a, b := &pubsub.Message{OrderingKey: "a"}, &pubsub.Message{OrderingKey: "b"}

		s.callbacks.begin(new(pubsub.Message))
		assert.Zero(t, warningsIn(3), "a message without a key blocks no other")
		s.callbacks.begin(a)
		s.callbacks.begin(b)
		assert.Equal(t, 2, warningsIn(3), "one for each whole interval, however many keys are blocked")
		backingOff.Store(0)
		assert.Zero(t, warningsIn(3), "the handlers are only slow")
		backingOff.Store(1)
		s.callbacks.end(b)
		assert.Zero(t, warningsIn(1), "another message has finished")
		s.callbacks.end(a)
		assert.Zero(t, warningsIn(3), "no key is blocked")
		assert.Empty(t, log.Lines("stalled"), "the subscription may only be quiet")
	})
}
