package idemkafka

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/latch"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Delivery is one arrival of a record.
//
// A type that wraps it should embed *Delivery. If the optional methods are hidden, a rebalance can
// neither cancel a handler nor cut a backoff short.
type Delivery struct {
	source *Source
	part   *partition
	entry

	waitCtx, runCtx latch.Latch
	fallback        fallback

	// The source's mu protects these:
	taken       bool // it was handed out
	run         runState
	openRuns    int
	seenRunning time.Time // when reportStalls first found it running; zero before
	group       string
	outcome     idem.Outcome

	deadLetterErr error // why the latest write of its dead letter has failed
}

var _ interface {
	idem.Delivery
	idem.Grouper
	idem.HeaderGetter
	idem.SystemNamer
	idem.DeadLetterer
	idem.WaitLimiter
	idem.RunLimiter
	idem.RunListener
	idem.GroupListener
	idem.DoneListener
} = (*Delivery)(nil)

// entry is a record with its position. All its deliveries of one assignment have the same.
type entry struct {
	record  *kgo.Record
	span    span  // from the end of the record before to the end of this one
	log     logID // in which the span was
	arrival int64 // how many records came before it
}

// NewDelivery returns a delivery without a broker, for a handler's unit test. Ack, Requeue and
// Reject succeed, and Settled shows which was called. Its id is as under [Run] with these options;
// if one is invalid, Identity returns the error.
func NewDelivery(record *kgo.Record, opts ...Option) *Delivery {
	s, err := newSource(nil, opts)
	if err != nil {
		s, _ = New(func(*kgo.Record) (string, error) { return "", err })
	}
	p := newPartition(place{record.Topic, record.Partition})
	d := &Delivery{source: s, part: p, entry: entry{record: record, span: span{record.Offset, record.Offset + 1}}}
	p.out = []*Delivery{d}
	d.taken = true
	return d
}

// isOffline reports whether the delivery comes from NewDelivery.
func (d *Delivery) isOffline() bool { return d.source.client == nil }

var errLost = errors.New("the partition has been taken away")

func (d *Delivery) offset() int64 { return d.span.to - 1 }

// size returns about how much memory the record takes.
func (d *Delivery) size() int {
	n := 256 + len(d.record.Key) + len(d.record.Value)
	for _, h := range d.record.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

// String returns the record's topic/partition@offset.
func (d *Delivery) String() string {
	return fmt.Sprintf("%s/%d@%d", d.part.topic, d.part.number, d.offset())
}

// Record returns a copy of the record, which may be changed and produced to another topic. Only
// the bytes of its key, value and headers are shared. It lacks the header idem-first-id, which no
// other record may inherit.
func (d *Delivery) Record() *kgo.Record {
	r := *d.record
	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool { return h.Key == adapter.FirstIDHeader })
	return &r
}

// Msg is [Delivery.Record], under the name that all adapters use.
func (d *Delivery) Msg() *kgo.Record { return d.Record() }

// ConsumerGroup returns the name of the client's group, for metrics and traces.
func (d *Delivery) ConsumerGroup() string { return d.source.group }

// System returns "kafka", for metrics and traces.
func (d *Delivery) System() string { return "kafka" }

// SentAt returns the record's timestamp, for [idem.Event.SentAt]. The producer chooses that time,
// unless the topic has message.timestamp.type=LogAppendTime.
func (d *Delivery) SentAt() time.Time { return d.record.Timestamp }

// Header returns the value of a header, or "" if [Delivery.Record] doesn't have it.
func (d *Delivery) Header(name string) string {
	if name == adapter.FirstIDHeader {
		return ""
	}
	return header(d.record, name)
}

// Group returns the partition, whose records are handled one at a time unless the receiver has
// another Group.
func (d *Delivery) Group() string { return d.inferGroup(d.part.name) }

// ByKey is for Receiver.Group: the keys of a partition are handled concurrently, the records of
// each key one at a time, in order. Records without a key have no group, so they all run
// concurrently; the first one is logged.
func ByKey(d *Delivery) string {
	if len(d.record.Key) == 0 {
		if !d.source.keylessLogged.Swap(true) {
			d.source.log(slog.LevelWarn, "idemkafka: ByKey found a record without a key", "record", d.String(),
				"hint", "such records run concurrently and in any order; lock the rows that they change, or group by a field such as the account")
		}
		return ""
	}
	return d.inferGroup(d.part.name + "/" + string(d.record.Key))
}

// Settled returns what has become of the delivery.
func (d *Delivery) Settled() idem.Outcome {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	return d.outcome
}

// Lost reports whether the partition has been taken away, or is about to be.
func (d *Delivery) Lost() bool {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	lost := d.isLost()
	d.inferRun(lost)
	return lost
}

func (d *Delivery) isLost() bool {
	return d.outcome == idem.Unsettled && (d.part.closing || !d.isOut())
}

// isOut reports whether the record is still this delivery's to settle. Locked.
func (d *Delivery) isOut() bool { return d.part.index(d) >= 0 }

// Ack settles the record. It is committed within the interval of [WithCommitInterval], or when the client is closed.
func (d *Delivery) Ack(context.Context) error { return d.settle(idem.Ack) }

// settle settles the record for good. If the partition has been taken away, that is remembered
// in case it comes back.
func (d *Delivery) settle(o idem.Outcome) error {
	s, p := d.source, d.part
	s.mu.Lock()
	defer s.mu.Unlock()
	if d.outcome != idem.Unsettled {
		return nil
	}
	d.outcome = o
	out := d.isOut()
	if out || d.log == p.log {
		if p.settle(d); o == idem.Reject { // Quarantine removes a record's marks once it is rejected
			s.commitSoon()
		}
		s.update(p)
	}
	if !out {
		return fmt.Errorf("idemkafka: %v of %v: %w", o, d, errLost)
	}
	return nil
}

// Requeue has the record come again, before the later ones of its group.
func (d *Delivery) Requeue(context.Context, error) error {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	if d.outcome == idem.Unsettled {
		d.outcome = idem.Requeue
		if d.isOut() {
			d.part.takeBack(d)
		}
		d.source.signal()
	}
	return nil
}
