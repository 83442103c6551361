package idemkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	defaultCommitInterval = 100 * time.Millisecond
	commitTimeout         = 10 * time.Second
	// lastCommitAttempts is for errors that the client doesn't retry itself. The group waits.
	lastCommitAttempts = 4
)

// keepCommitting commits until there is nothing to commit.
func (s *Source) keepCommitting() {
	ctx := s.client.Context()
	for more := true; more; {
		select {
		case <-s.urgent: // this commit has that change
		default:
		}
		err := s.commit(ctx)
		if err != nil && ctx.Err() == nil && s.commitWarnings.Allow(adapter.LogInterval) {
			s.log(slog.LevelWarn, "idemkafka: a commit has failed, it will be repeated", "error", err)
		}
		if err != nil {
			backoff.Sleep(ctx, time.Second)
		} else {
			s.awaitNextCommit(ctx)
		}
		s.mu.Lock()
		more = ctx.Err() == nil && slices.ContainsFunc(s.assigned, (*partition).hasChanges)
		s.committing = more
		s.mu.Unlock()
	}
}

// awaitNextCommit waits for the interval. An urgent change cuts that short, to the default.
func (s *Source) awaitNextCommit(ctx context.Context) {
	interval := time.NewTimer(s.commitInterval)
	defer interval.Stop()
	backoff.Sleep(ctx, min(s.commitInterval, defaultCommitInterval))
	select {
	case <-interval.C:
	case <-s.urgent:
	case <-ctx.Done():
	}
}

// commitSoon makes the next commit urgent.
func (s *Source) commitSoon() {
	select {
	case s.urgent <- struct{}{}:
	default:
	}
}

// lastCommit commits before partitions go, when no later commit can make up for a failure.
func (s *Source) lastCommit() error {
	start := time.Now()
	for attempt := 1; ; attempt++ {
		s.resolveDoubts()
		err := s.commit(context.Background())
		if topics := s.topicsInDoubt(); err == nil && len(topics) > 0 {
			return fmt.Errorf("the topics %q were left out, since they may have been deleted", topics)
		}
		if err == nil || attempt == lastCommitAttempts || time.Since(start) >= commitTimeout {
			return err
		}
		time.Sleep(defaultCommitInterval)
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
	offsets := make(map[string]map[int32]kgo.EpochOffset) // fill sets their values
	var partitions []*partition
	s.mu.Lock()
	for _, p := range s.assigned {
		if !p.hasChanges() {
			continue
		}
		if offsets[p.topic] == nil {
			offsets[p.topic] = make(map[int32]kgo.EpochOffset)
		}
		offsets[p.topic][p.number] = kgo.EpochOffset{}
		partitions = append(partitions, p)
	}
	s.mu.Unlock()
	var err error
	s.client.CommitOffsetsSync(kgo.PreCommitFnContext(ctx, s.fill), offsets,
		func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse, requestErr error) {
			if err = requestErr; err == nil {
				err = s.readCommitResponse(resp)
			}
		})
	if err == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range partitions {
		p.changed = true
	}
	return err
}

// readCommitResponse returns the first error of a partition. It casts doubt on the topics that are missing.
func (s *Source) readCommitResponse(resp *kmsg.OffsetCommitResponse) (first error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range resp.Topics {
		missing := false
		for _, result := range t.Partitions {
			err := kerr.ErrorForCode(result.ErrorCode)
			first, missing = cmp.Or(first, err), missing || isMissingTopic(err)
		}
		for _, p := range s.assigned {
			named := p.topic == t.Topic || t.Topic == "" && p.log.topic == t.TopicID
			p.inDoubt = p.inDoubt || missing && named && p.begun
		}
	}
	return first
}

// checkTopics lets a partition be committed only while its topic has the ID that its records came from.
// On Kafka 4.1 and older a commit goes by name, and so would count for a successor.
func (s *Source) checkTopics(resp *kmsg.MetadataResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range resp.Topics {
		err := kerr.ErrorForCode(t.ErrorCode)
		if t.Topic == nil || err != nil && !isMissingTopic(err) {
			continue
		}
		for _, p := range s.assigned {
			if p.begun && p.topic == *t.Topic {
				hasIDs := p.log.topic != [16]byte{} && t.TopicID != [16]byte{}
				p.inDoubt = err != nil || hasIDs && p.log.topic != t.TopicID
				s.update(p)
			}
		}
	}
}

// topicsInDoubt returns those that have something to commit.
func (s *Source) topicsInDoubt() (topics []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.assigned {
		if p.inDoubt && p.changed && !slices.Contains(topics, p.topic) {
			topics = append(topics, p.topic)
		}
	}
	return topics
}

// resolveDoubts checks the topics now, for a commit that can't wait for the next probe.
func (s *Source) resolveDoubts() {
	if topics := s.topicsInDoubt(); len(topics) > 0 {
		if resp, err := s.requestMetadata(context.Background(), topics); err == nil { // otherwise they stay in doubt
			s.checkTopics(resp)
		}
	}
}

func isMissingTopic(err error) bool {
	return errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID)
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
