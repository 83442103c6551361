package outbox

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// BenchmarkCommitToPublish measures an idle system, from just before the COMMIT to the
// message's arrival at a consumer.
func BenchmarkCommitToPublish(b *testing.B) {
	b.Run("same-process", func(b *testing.B) {
		s := newSystem(b)
		s.measureLatency(s.outbox)
	})
	b.Run("other-process", func(b *testing.B) {
		s := newSystem(b)
		s.measureLatency(neverWoken{s.outbox})
	})
}

// neverWoken hides an outbox from idemoutbox.Wake, as another process would.
type neverWoken struct{ idemoutbox.Store }

func (neverWoken) Name() string { return "elsewhere" }

func (s *system) measureLatency(store idemoutbox.Store) {
	b := s.b
	require.NoError(b, s.store.Migrate(b.Context()))
	arrivals, err := s.channel.Consume(s.name, "", true, false, false, false, nil)
	require.NoError(b, err)

	publisher := idemamqp.NewPublisher(dial, "")
	relay := &idemoutbox.Relay{Store: store, Publisher: publisher, Logger: slog.New(slog.DiscardHandler)}
	done := make(chan error)
	go func() { done <- relay.Run(b.Context()) }()
	b.Cleanup(func() {
		require.NoError(b, <-done)
		_ = publisher.Close()
	})

	s.commitOne() // makes the connections
	<-arrivals
	var latencies []time.Duration
	for range testkit.Rounds(b) {
		for range scaled(40) {
			time.Sleep(rand.N(200 * time.Millisecond)) // to any point between two polls
			start := s.commitOne()
			<-arrivals
			latencies = append(latencies, time.Since(start))
		}
	}
	slices.Sort(latencies)
	b.ReportMetric(latencies[len(latencies)/2].Seconds()*1000, "median-ms")
	b.ReportMetric(slices.Max(latencies).Seconds()*1000, "max-ms")
}

func (s *system) commitOne() (beforeCommit time.Time) {
	_, err := s.store.InTx(pgx.TxOptions{}).Run(s.b.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
		tx, _ := pgstore.Tx(ctx, s.pool)
		err := s.outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: s.name, Key: "key", Body: body})
		beforeCommit = time.Now()
		return nil, err
	})
	require.NoError(s.b, err)
	return beforeCommit
}
