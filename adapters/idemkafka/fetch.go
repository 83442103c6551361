package idemkafka

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/backoff"
)

const (
	// pollBackoff follows a poll that had only errors, which the client may repeat without a pause.
	pollBackoff = 50 * time.Millisecond
	// bytesPerRecord turns MaxUnsettled into a bound on memory: Kafka fetches by size.
	bytesPerRecord = 64 << 10
)

// poll takes over what the client fetches, until the source fails, as it does when the client is
// closed.
func (s *Source) poll() {
	for !s.failed() {
		fetches := s.client.PollFetches(context.Background())
		fetches.EachTopic(s.takeOver)
		s.client.AllowRebalance()
		if !fetches.Empty() {
			s.health.succeeded()
		}
		fetches.EachError(s.report)
		if fetches.Empty() && fetches.Err() != nil {
			backoff.Sleep(s.client.Context(), pollBackoff)
		}
	}
}

func (s *Source) takeOver(t kgo.FetchTopic) {
	for _, fetched := range t.Partitions {
		if len(fetched.Records) == 0 {
			continue
		}
		s.mu.Lock()
		p := s.partitions[place{t.Topic, fetched.Partition}]
		warning := s.add(p, t.TopicID, fetched.Records)
		s.mu.Unlock()
		if warning != "" {
			s.log(slog.LevelWarn, warning, "partition", p.name, "offset", fetched.Records[0].Offset)
		}
	}
}

const (
	warnOtherTopic = "idemkafka: the group's commit was made for another topic of this name; " +
		"if the topic was recreated, reset the group's offsets, or its first records are skipped; " +
		"if it is a mirror, default ids may equal those of other records, so use the producer's ids"
	warnLogCut = "idemkafka: an unclean election has cut the log, and the partition goes on from there"
)

// add gives records to their partition, and may return a warning. Locked.
func (s *Source) add(p *partition, topic [16]byte, records []*kgo.Record) (warning string) {
	switch first := records[0]; {
	case !p.begun:
		commit, ok := s.commits[place{string(topic[:]), p.number}]
		if !ok {
			commit = s.commits[p.place]
		}
		metadata := *cmp.Or(commit.Metadata, new(string))
		if isOfAnotherTopic(metadata, topic) { // starting over would be wrong on a mirror
			warning = warnOtherTopic
		}
		if p.begin(topic, first.Offset, commit.Offset, metadata); p.changed {
			s.commitSoon()
		}
	case first.Offset >= p.next:
	case first.LeaderEpoch > p.log.epoch:
		warning = warnLogCut
	default:
		s.fail(fmt.Errorf("idemkafka: %s went back from offset %d to %d: the topic was recreated, or the client was set back",
			p.name, p.next, first.Offset))
		return ""
	}
	for _, r := range records {
		p.add(s, r)
	}
	s.update(p)
	return warning
}

// update is called when p has got records, or some were settled. Locked.
func (s *Source) update(p *partition) {
	s.throttle(p)
	if !s.committing && p.hasChanges() {
		s.committing = true
		go s.keepCommitting()
	}
	s.signal()
}

// throttle pauses the fetching of a partition that has filled its part of the memory, and resumes it when
// half of that is handed out. Its first minShareBytes of unsettled records don't count, since among many
// partitions they would halve what a busy one reads ahead. Locked.
func (s *Source) throttle(p *partition) {
	part := s.memory() / max(1, len(s.assigned))
	ahead, limit := p.queuedBytes, max(part/2, part-max(0, p.outBytes-minShareBytes))
	if !p.paused && ahead >= limit {
		p.paused = true
		s.client.PauseFetchPartitions(map[string][]int32{p.topic: {p.number}})
	} else if p.paused && ahead < limit/2 {
		p.paused = false
		s.client.ResumeFetchPartitions(map[string][]int32{p.topic: {p.number}})
	}
}

// memory returns how many bytes of records the source holds. Up to half of them are unsettled, and the
// others wait to be handed out. Locked.
func (s *Source) memory() int {
	if s.maxUnsettled < s.maxBytes/bytesPerRecord {
		return s.maxUnsettled * bytesPerRecord
	}
	return s.maxBytes
}
