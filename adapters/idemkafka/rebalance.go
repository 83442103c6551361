package idemkafka

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// cancelWait is how long a rebalance waits for handlers whose context it has ended.
const cancelWait = time.Second

// each calls f under the lock for each of the partitions.
func (s *Source) each(partitions map[string][]int32, f func(*partition)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for topic, numbers := range partitions {
		for _, number := range numbers {
			at := place{topic, number}
			if s.partitions[at] == nil {
				s.partitions[at] = newPartition(at)
			}
			f(s.partitions[at])
		}
	}
	s.assigned = slices.DeleteFunc(s.assigned, func(p *partition) bool { return !p.assigned })
	s.signal()
}

func (s *Source) onAssigned(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	s.each(partitions, func(p *partition) {
		p.assigned = true
		s.assigned = append(s.assigned, p)
		if p.topic == s.deadLetters { // by AddConsumeTopics
			s.fail(s.errOwnDeadLetters())
		}
	})
	s.health.succeeded()
}

// onRevoked is called before another member gets the partitions. Records that are running may
// finish, so that they don't run there too. Those that wait are lost.
func (s *Source) onRevoked(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
	s.each(partitions, (*partition).close)
	s.mu.Lock()
	wait := s.revokeWait
	s.mu.Unlock()
	if !s.awaitHandlers(ctx, wait) {
		s.each(partitions, (*partition).cancelRuns)
		returned := s.awaitHandlers(ctx, cancelWait)
		s.log(slog.LevelWarn, "idemkafka: handlers were canceled because their partition goes to another member; see WithRebalanceWait",
			"partitions", partitions, "waited", wait, "returned", returned)
	}
	if err := s.lastCommit(); err != nil {
		s.log(slog.LevelWarn, "idemkafka: the commit before a rebalance has failed", "error", err)
	}
	s.onLost(ctx, client, partitions)
}

// awaitHandlers reports whether the handlers of closing partitions have returned in time.
func (s *Source) awaitHandlers(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return s.wait(ctx, func() bool { return !slices.ContainsFunc(s.assigned, (*partition).isFinishing) })
}

// onLost is called when another member may have the partitions.
func (s *Source) onLost(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	s.each(partitions, func(p *partition) {
		p.close()
		p.cancelRuns()
		p.assignment = assignment{}
		s.throttle(p)
	})
}

// onFetched is called before the first records come. Newer brokers name a topic by its ID only.
func (s *Source) onFetched(_ context.Context, _ *kgo.Client, resp *kmsg.OffsetFetchResponse) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range resp.Groups[0].Topics {
		for _, p := range t.Partitions {
			s.commits[place{cmp.Or(t.Topic, string(t.TopicID[:])), p.Partition}] = p
		}
	}
	return nil
}
