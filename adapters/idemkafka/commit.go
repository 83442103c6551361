package idemkafka

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/backoff"
)

const (
	commitEvery   = 100 * time.Millisecond
	commitTimeout = 10 * time.Second
	// lastCommitAttempts is for errors that the client doesn't retry itself. The group waits.
	lastCommitAttempts = 4
)

// keepCommitting commits until there is nothing to commit.
func (s *Source) keepCommitting() {
	ctx := s.client.Context()
	for more := true; more; {
		pause := commitEvery
		if err := s.commit(ctx); err != nil && ctx.Err() == nil {
			if s.commitWarnings.Allow(adapter.LogInterval) {
				s.log(slog.LevelWarn, "idemkafka: a commit has failed, it will be repeated", "error", err)
			}
			pause = time.Second
		}
		open := backoff.Sleep(ctx, pause)
		s.mu.Lock()
		more = open && slices.ContainsFunc(s.assigned, (*partition).hasChanges)
		s.committing = more
		s.mu.Unlock()
	}
}

// lastCommit commits before partitions go, when no later commit can make up for a failure.
func (s *Source) lastCommit() error {
	start := time.Now()
	for attempt := 1; ; attempt++ {
		err := s.commit(context.Background())
		if err == nil || attempt == lastCommitAttempts || time.Since(start) >= commitTimeout {
			return err
		}
		time.Sleep(commitEvery)
	}
}

// commit tells the broker what is settled, with less metadata if the broker's limit is lower than
// was assumed. It waits for a commit that is under way, which may fail.
func (s *Source) commit(ctx context.Context) error {
	s.sending <- struct{}{}
	defer func() { <-s.sending }()
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	for {
		err := s.sendCommit(ctx)
		if !errors.Is(err, kerr.OffsetMetadataTooLarge) || !s.halveMetadata() {
			return err
		}
	}
}

// halveMetadata reports false if no metadata was left.
func (s *Source) halveMetadata() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.maxMetadata
	s.maxMetadata /= 2
	return before > 0
}

// sendCommit makes one request. If a part of it fails, the next one has all of it again.
func (s *Source) sendCommit(ctx context.Context) error {
	var places []*kgo.Record // the client wants records, fill sets the offsets
	s.mu.Lock()
	for _, p := range s.assigned {
		if p.hasChanges() {
			places = append(places, &kgo.Record{Topic: p.topic, Partition: p.number})
		}
	}
	s.mu.Unlock()
	err := s.client.CommitRecords(kgo.PreCommitFnContext(ctx, s.fill), places...)
	if err == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range places {
		s.partitions[place{r.Topic, r.Partition}].changed = true
	}
	return err
}

// fill writes offsets and metadata into a request. The client calls it when the request's turn
// has come, which may be a rebalance later. If another member has one of the partitions by then,
// nothing is sent: it would set that member's commit back.
func (s *Source) fill(req *kmsg.OffsetCommitRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range req.Topics {
		for i := range t.Partitions {
			r := &t.Partitions[i]
			p := s.partitions[place{t.Topic, r.Partition}]
			if !p.begun {
				return errLost
			}
			metadata := p.metadata(s.maxMetadata)
			r.Offset, r.LeaderEpoch, r.Metadata = p.end(), p.log.epoch, &metadata
			p.changed = false
		}
	}
	return nil
}
