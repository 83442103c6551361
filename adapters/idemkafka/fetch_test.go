package idemkafka

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// A resumed partition waits for the fetch of the idle ones, so its rate depends on how far it is read ahead.
// Three fetches between two waits give 441 records a second, and two give 285. Now and then the workers are
// scheduled late, and the partition pauses after two, so the bound lies between these rates.
func TestOneBusyPartitionOfLargeRecordsIsReadFarEnoughAhead(t *testing.T) {
	if !simulated {
		t.Skip("asserts a rate: runs with -tags synctests")
	}
	simulate(t, func(t *testing.T) {
		const backlog = 1000
		c := newCluster(t, 32)
		for i := range backlog {
			r := withID(strconv.Itoa(i), noise(30_000))
			r.Key = []byte(strconv.Itoa(i))
			c.write(r)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var handled testkit.List
		r := &Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			time.Sleep(5 * time.Millisecond)
			if handled.Add(idOf(d)) == backlog {
				stop()
			}
			return nil
		}}
		began := time.Now()
		require.NoError(t, Run(ctx, c.opts(), r, 64, WithID(HeaderID("id"))))
		assert.Greater(t, backlog/time.Since(began).Seconds(), 320.0, "records a second")
	})
}
