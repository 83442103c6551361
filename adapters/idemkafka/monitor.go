package idemkafka

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/backoff"
)

const (
	probeInterval = 2 * time.Second
	probeTimeout  = 3 * time.Second
	// probeRetry is the delay before the first probe, and before one that confirms a failure.
	probeRetry = 500 * time.Millisecond
	// fatalProbes in a row end the source. One refusal may be that of an expiring token.
	fatalProbes = 3
	// joinGrace is more than the 3 seconds for which brokers delay the start of a new group.
	joinGrace = 10 * time.Second
)

var errQuota = errors.New("the brokers delay the client, since it exceeds a quota such as consumer_byte_rate")

// monitor probes the cluster until the source fails or its client is closed. The client retries
// connections and missing topics silently, so that a poll can't tell them from an idle topic.
func (s *Source) monitor() {
	ctx, m := s.client.Context(), monitor{source: s, lastMember: time.Now()}
	for delay := probeRetry; backoff.Sleep(ctx, delay) && !s.failed(); {
		s.reportStalls(time.Now())
		since := time.Now().Add(-delay)
		err := s.probe(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			delay = m.probeSucceeded()
		case errors.Is(err, context.DeadlineExceeded) && s.health.throttledSince(since):
			s.warn("topic", s.topics, "error", errQuota)
			delay = probeInterval
		default:
			delay = m.probeFailed(err, s.health.succeededSince(since))
		}
	}
}

// monitor draws conclusions from a series of probes. Its methods return the delay until the next.
type monitor struct {
	source     *Source
	lastMember time.Time // when the client was last seen in its group
	succeeded  bool      // the previous probe did
	fatal      int       // probes in a row that had a fatal error

	firstSuccess sync.Once
}

func (m *monitor) probeSucceeded() time.Duration {
	s := m.source
	m.succeeded, m.fatal = true, 0
	m.firstSuccess.Do(s.checkDeadLetterTopic)
	if s.isMember() {
		m.lastMember = time.Now()
		s.health.set(nil)
	} else if time.Since(m.lastMember) > joinGrace {
		s.reportDown(fmt.Errorf("the client has not joined the group %q yet", s.group))
	}
	return probeInterval
}

func (m *monitor) probeFailed(err error, recordsArrive bool) time.Duration {
	s := m.source
	switch {
	case m.succeeded: // it may have gone to the one broker that is restarting
		m.succeeded = false
		return probeRetry
	case recordsArrive:
		s.warn("topic", s.topics, "error", err)
		return probeInterval
	}
	s.reportDown(err)
	if !s.health.isFatal(err) {
		m.fatal = 0
		return probeInterval
	}
	m.fatal++
	if m.fatal == fatalProbes {
		s.report("", 0, err)
	}
	return probeRetry
}

func (s *Source) isMember() bool {
	_, generation := s.client.GroupMetadata()
	return generation >= 0
}

func (s *Source) reportDown(err error) {
	if told := s.health.set(err); !told || !s.health.linkSharesLogger {
		s.warn("topic", s.topics, "error", err)
	}
}

// probe returns why no record can arrive. If only some can't, it warns and returns nil.
func (s *Source) probe(ctx context.Context) error {
	topics := s.client.GetConsumeTopics()
	resp, err := s.requestMetadata(ctx, topics)
	if err != nil {
		return err
	}
	s.checkTopics(resp)
	if len(topics) == 0 && !s.brokerMatchesTopics() {
		return fmt.Errorf("no topic matches %q", s.topics)
	}
	if working, problem := s.inspect(resp); problem != nil {
		if !working {
			return problem
		}
		s.warn("topic", s.topics, "error", problem)
	}
	return s.health.recentPollError()
}

// brokerMatchesTopics reports whether the client has joined its group without knowing a topic, as
// it does if the broker evaluates its pattern.
func (s *Source) brokerMatchesTopics() bool {
	return s.isMember() && optValue[bool](s.client, kgo.ConsumeRegex)
}

func (s *Source) requestMetadata(ctx context.Context, topics []string) (*kmsg.MetadataResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// The client's handshake with a broker that hangs doesn't end with ctx.
	resp, err := adapter.Open(ctx, func() (*kmsg.MetadataResponse, error) {
		return s.askConnectedBroker(ctx, topics)
	}, func(*kmsg.MetadataResponse) {})
	if err == nil {
		return resp, nil
	}
	if cause := s.health.lastConnectError(); cause != nil {
		return nil, cause
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("no broker has responded within %v; check the addresses, TLS and SASL: %w", probeTimeout, err)
	}
	return nil, fmt.Errorf("requesting metadata: %w", err)
}

// askConnectedBroker prefers the group's coordinator, to which heartbeats keep a connection open.
// The client would dial all brokers in turn.
func (s *Source) askConnectedBroker(ctx context.Context, topics []string) (*kmsg.MetadataResponse, error) {
	if node := s.health.coordinator.Swap(nil); node != nil { // one that hangs isn't asked again
		if resp, err := metadataRequest(topics).RequestWith(ctx, s.client.Broker(int(*node))); err == nil {
			s.health.coordinator.CompareAndSwap(nil, node)
			return resp, nil
		}
	}
	return metadataRequest(topics).RequestWith(ctx, s.client)
}

func metadataRequest(topics []string) *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = make([]kmsg.MetadataRequestTopic, len(topics)) // nil would mean all
	for i := range topics {
		req.Topics[i].Topic = &topics[i]
	}
	return req
}

// inspect returns one of the problems of the topics and the assigned partitions, and whether
// anything works. For a member without partitions, a topic that exists is enough.
func (s *Source) inspect(resp *kmsg.MetadataResponse) (working bool, problem error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range resp.Topics {
		if t.Topic == nil {
			continue
		}
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			problem = fmt.Errorf("topic %q: %w", *t.Topic, err)
			continue
		}
		working = working || len(s.assigned) == 0
		for _, info := range t.Partitions {
			p := s.partitions[place{*t.Topic, info.Partition}]
			switch err := s.health.brokerError(info.Leader); {
			case p == nil || !p.assigned:
			case info.Leader < 0:
				problem = fmt.Errorf("%s has no leader", p.name)
			case err != nil:
				problem = fmt.Errorf("the leader of %s: %w", p.name, err)
			default:
				working = true
			}
		}
	}
	return working, problem
}
