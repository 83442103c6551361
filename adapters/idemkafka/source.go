package idemkafka

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// Receiver is an [idem.Receiver] of Kafka records.
type Receiver = idem.Receiver[*Delivery]

// Source makes deliveries of the records that one client consumes. Its methods may be called
// from any goroutine.
type Source struct {
	id             func(*Delivery) (string, error) // nil for the default
	deadLetters    string                          // a topic; empty if there is none
	logger         *slog.Logger                    // nil for the default
	maxBytes       int                             // of the records that wait to be handed out, and the unsettled ones
	commitInterval time.Duration
	closeTimeout   time.Duration // for Run to commit and leave the group

	sending          chan struct{} // a lock, held during a commit; a wait for a mutex would stop the clock of testing/synctest
	urgent           chan struct{} // has a value while a change must not wait for the commit interval
	commitWarnings   backoff.Throttle
	health           health
	inheritingTopics sync.Map // the names of those whose inherited idem-id has been logged
	keylessLogged    atomic.Bool

	// These are set once, under mu, when the client is made.
	client   *kgo.Client
	producer *producer
	group    string
	topics   string // as the client's options name them, for the log

	mu           sync.Mutex // protects what follows
	polling      bool
	err          error // for Next
	partitions   map[place]*partition
	assigned     []*partition
	turn         int          // index of the partition that Next has asked last
	commits      groupCommits // as of the assignments
	committing   bool
	revokeWait   time.Duration // how long a rebalance waits for running handlers
	maxUnsettled int           // of the Consume that has called Next last
	maxMetadata  int           // as Kafka's offset.metadata.max.bytes, until the broker refuses it
	changed      chan struct{} // closed at the next change; nil while nobody waits for one
}

type groupCommits map[place]kmsg.OffsetFetchResponseGroupTopicPartition

// New returns a source of records that are identified by id. The error for an invalid argument
// wraps [idem.ErrInvalidOption].
func New(id ID, opts ...Option) (*Source, error) {
	if id == nil {
		return nil, invalid("New(nil): the id function must not be nil")
	}
	return newSource(id.of, opts)
}

func newSource(id func(*Delivery) (string, error), opts []Option) (*Source, error) {
	s := &Source{
		id: id, revokeWait: 10 * time.Second, maxBytes: 64 << 20, maxUnsettled: idem.MaxUnsettled, maxMetadata: 4096,
		partitions: make(map[place]*partition), commits: make(groupCommits), closeTimeout: 15 * time.Second,
		sending: make(chan struct{}, 1), urgent: make(chan struct{}, 1), commitInterval: defaultCommitInterval,
	}
	for i, opt := range opts {
		if opt == nil {
			return nil, invalid("option %d of %d is nil", i+1, len(opts))
		}
		opt(s)
	}
	if s.err != nil {
		return nil, s.err
	}
	s.health.linkSharesLogger = s.logger == nil
	return s, nil
}

// Next returns the next record. It is meant for Receiver.Consume.
//
// The partitions take turns. The unsettled records of each are at most an equal share of the
// receiver's MaxUnsettled, and of the source's memory. So records that keep failing can stop their own
// partition, and no other.
//
// What may pass, such as an outage or a missing topic, is logged and shows in the receiver's
// Status. Next returns an error if the client was closed, the cluster refuses its credentials,
// permissions or group settings, it has no offset to go on from, it consumes its own dead letters,
// or a topic was deleted. After that, make a new source and a new client.
func (s *Source) Next(ctx context.Context) (d *Delivery, err error) {
	if err := s.start(ctx); err != nil {
		return nil, err
	}
	s.health.attach(ctx, s.topics)
	if !s.wait(ctx, func() bool { d, err = s.take(); return d != nil || err != nil }) {
		err = fmt.Errorf("idemkafka: waiting for a record: %w", ctx.Err())
	}
	return d, err
}

// start adopts the bound of the Consume that ctx comes from. Its first call begins to poll.
func (s *Source) start(ctx context.Context) error {
	bound := idem.CapacityFrom(ctx).MaxUnsettled
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client == nil {
		return invalid("no client was made with the source's Opts")
	}
	s.maxUnsettled = bound
	if !s.polling && s.err == nil {
		s.polling = true
		go s.poll()
		go s.monitor()
	}
	return s.err
}

// take returns a record or an error, if there is one. Locked.
func (s *Source) take() (*Delivery, error) {
	if s.err != nil {
		return nil, s.err
	}
	for range s.assigned {
		s.turn = (s.turn + 1) % len(s.assigned)
		p := s.assigned[s.turn]
		if d := p.take(s.share()); d != nil {
			s.throttle(p)
			return d, nil
		}
	}
	return nil, nil
}

// share returns what each partition may hand out. Locked.
func (s *Source) share() share {
	n := max(1, len(s.assigned))
	return share{records: max(1, s.maxUnsettled/n), bytes: max(minShareBytes, s.memory()/2/n), metadata: s.maxMetadata}
}

// fail makes Next return err from now on, unless it has an error already. Locked.
func (s *Source) fail(err error) {
	if s.err == nil {
		s.err = err
	}
	s.signal()
}

func (s *Source) failed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err != nil
}

// wait returns true when done does, which is called under the lock after each change, and false
// when ctx ends.
func (s *Source) wait(ctx context.Context, done func() bool) bool {
	for {
		s.mu.Lock()
		if done() {
			s.mu.Unlock()
			return true
		}
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// signal tells those that wait about a change. Locked.
func (s *Source) signal() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

func (s *Source) log(level slog.Level, text string, args ...any) {
	logging.Log(context.Background(), s.logger, level, text, args...)
}
