package idemnats

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
)

const benchWorkers = 32

// BenchmarkBacklog compares Run with a loop of Fetch, with 2 ms for a round trip. The handlers do
// nothing, and the time ends with the last ack.
func BenchmarkBacklog(b *testing.B) {
	messages := 200 * benchWorkers
	if testing.Short() {
		messages = 2 * benchWorkers
	}
	q := newQueue(b)
	q.publishAll(adaptertest.IDs(messages + idem.MaxUnsettled)) // so that the last fetch doesn't wait
	proxy, js := q.connectByProxy()
	proxy.SetLatency(2 * time.Millisecond)
	adaptertest.Compare(b, messages,
		func() time.Duration { return q.timeRun(js, messages) },
		func() time.Duration { return q.timeLoop(js, messages) })
}

func (q *queue) rewind() {
	require.NoError(q, q.stream.DeleteConsumer(q.Context(), consumerName))
	q.configure(q.config)
}

func (q *queue) timeRun(js jetstream.JetStream, messages int) (took time.Duration) {
	q.rewind()
	guard, err := idem.NewGenerational()
	require.NoError(q, err)
	ctx, stop := context.WithCancel(q.Context())
	defer stop()
	var handled atomic.Int64
	start := time.Now()
	require.NoError(q, Run(ctx, js, q.name, consumerName, &Receiver{
		Guard:  guard,
		Handle: func(context.Context, *Delivery) error { return nil },
		Observe: func(_ context.Context, e idem.Event) {
			if e.Result == idem.Handled && handled.Add(1) == int64(messages) {
				took = time.Since(start)
				stop()
			}
		},
	}, benchWorkers))
	return took
}

func (q *queue) timeLoop(js jetstream.JetStream, messages int) time.Duration {
	q.rewind()
	start := time.Now()
	consumer, err := js.Consumer(q.Context(), q.name, consumerName)
	require.NoError(q, err)
	for handled := 0; handled < messages; {
		batch, err := consumer.Fetch(benchWorkers)
		require.NoError(q, err)
		var wg sync.WaitGroup
		for msg := range batch.Messages() {
			handled++
			wg.Go(func() { assert.NoError(q, msg.Ack()) })
		}
		wg.Wait()
	}
	took := time.Since(start)
	require.NoError(q, js.Conn().Flush())
	return took
}
