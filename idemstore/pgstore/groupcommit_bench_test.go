package pgstore

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

// BenchmarkGroupCommit runs a shared guard with empty handlers, by turns with group commit and with
// a statement and a commit for each call. An operation is a round of each.
func BenchmarkGroupCommit(b *testing.B) {
	for _, load := range []guardLoad{
		{replicas: 1, workers: 1, conns: 4}, // pgxpool's default on up to four cores
		{replicas: 1, workers: 8, conns: 4},
		{replicas: 1, workers: 48, conns: 4},
		{replicas: 1, workers: 48, conns: 16},
		{replicas: 3, workers: 16, conns: 4},
	} {
		b.Run(fmt.Sprintf("replicas=%d/workers=%d/conns=%d", load.replicas, load.workers, load.conns), func(b *testing.B) {
			grouped := load.newGuards(b, func(*Store) {})
			ungrouped := load.newGuards(b, func(s *Store) { s.groups = nil })
			var groupedTime, ungroupedTime time.Duration
			for b.Loop() {
				groupedTime += load.round(b, grouped)
				ungroupedTime += load.round(b, ungrouped)
			}
			messages := float64(b.N * load.replicas * load.workers * messagesPerWorker())
			b.ReportMetric(messages/groupedTime.Seconds(), "grouped-msgs/s")
			b.ReportMetric(messages/ungroupedTime.Seconds(), "ungrouped-msgs/s")
			b.ReportMetric(ungroupedTime.Seconds()/groupedTime.Seconds(), "speedup")
		})
	}
}

// guardLoad has the workers and connections of each replica.
type guardLoad struct {
	replicas, workers int
	conns             int32
}

func messagesPerWorker() int {
	if testing.Short() {
		return 1
	}
	return 20
}

// newGuards returns a guard for each replica, on a new table, with their connections open.
func (l guardLoad) newGuards(b *testing.B, change func(*Store)) []*idemstore.Guard {
	schema := pgtest.Schema(b)
	var guards []*idemstore.Guard
	for range l.replicas {
		store := New(pgtest.Pool(b, testkit.Postgres.URL(), pgtest.MaxConns(l.conns)), WithSchema(schema))
		require.NoError(b, store.Migrate(b.Context()))
		change(store)
		guard, err := idemstore.NewGuard(store, "billing", idemstore.FailClosed())
		require.NoError(b, err)
		guards = append(guards, guard)
	}
	l.round(b, guards)
	return guards
}

func (l guardLoad) round(b *testing.B, guards []*idemstore.Guard) time.Duration {
	start := time.Now()
	var workers sync.WaitGroup
	for worker := range l.replicas * l.workers {
		workers.Go(func() {
			for range messagesPerWorker() {
				ran, err := idem.Do(b.Context(), guards[worker%l.replicas], idem.ID(rand.Text()), func(context.Context) error { return nil })
				if !ran || err != nil {
					b.Errorf("a new message: ran is %v, the error %v", ran, err)
				}
			}
		})
	}
	workers.Wait()
	return time.Since(start)
}
