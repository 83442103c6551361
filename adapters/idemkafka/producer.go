package idemkafka

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/logging"
)

// producer writes records with the program's client, and with a solo client where that can't.
//
// The program's client refuses a record by its uncompressed size, and when a broker refuses a
// batch, it fails all records of the partition. Only a record that is sent alone shows whether the
// broker refuses that record.
type producer struct {
	client *kgo.Client

	soloLock chan struct{} // a lock whose wait can be canceled; protects solo
	solo     *soloClient   // made on demand, and closed with client
}

func newProducer(client *kgo.Client) *producer {
	return &producer{client: client, soloLock: make(chan struct{}, 1)}
}

// isTooLarge reports whether a smaller record might be accepted.
func isTooLarge(err error) bool {
	return isAnyOf(err, []error{kerr.MessageTooLarge, kerr.RecordListTooLarge})
}

// isRefusal reports whether err is about the content of a record, so that no retry can help.
func isRefusal(err error) bool {
	return isTooLarge(err) || isAnyOf(err, []error{kerr.InvalidRecord, kerr.InvalidTopicException})
}

// clientConfirms reports whether the program's client sends a record to its topic without further
// calls, and waits for the broker's confirmation.
func (p *producer) clientConfirms() bool {
	return optValue[kgo.Acks](p.client, kgo.RequiredAcks) != kgo.NoAck() &&
		optValue[string](p.client, kgo.TransactionalID) == "" &&
		!optValue[bool](p.client, kgo.DefaultProduceTopicAlways) &&
		!optValue[bool](p.client, kgo.ManualFlushing)
}

// checkAcks warns if a record counts as confirmed before it is replicated.
func (p *producer) checkAcks(logger *slog.Logger) {
	if p.clientConfirms() && optValue[kgo.Acks](p.client, kgo.RequiredAcks) == kgo.LeaderAck() {
		logging.Log(context.Background(), logger, slog.LevelWarn, "idemkafka: the client waits only for the leader's ack",
			"hint", "a failover can lose confirmed messages and dead letters; use kgo.AllISRAcks")
	}
}

// produce returns a result for each record. A refusal among them is about that very record.
func (p *producer) produce(ctx context.Context, records ...*kgo.Record) []error {
	results, confirms := make([]error, len(records)), p.clientConfirms()
	if confirms {
		results = send(ctx, p.client, records...)
	}
	for i, r := range records {
		if !confirms || isRefusal(results[i]) {
			results[i] = p.produceSolo(ctx, r)
		}
	}
	return results
}

func (p *producer) produceSolo(ctx context.Context, r *kgo.Record) error {
	select {
	case p.soloLock <- struct{}{}:
		defer func() { <-p.soloLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if p.client.Context().Err() != nil {
		return kgo.ErrClientClosed
	}
	if p.solo == nil {
		solo, err := newSoloClient(p.client, produceHooks(p.client))
		if err != nil {
			return err
		}
		context.AfterFunc(p.client.Context(), solo.Close)
		p.solo = solo
	}
	return p.solo.write(ctx, r)
}

// write produces one record, and fails at once if its topic is missing.
func (p *producer) write(ctx context.Context, r *kgo.Record) error {
	if err := p.missingTopics(ctx, []string{r.Topic})[r.Topic]; err != nil {
		return err
	}
	return p.produce(ctx, r)[0]
}

// writeFullest writes the first form of a record that isn't too large, and returns it. The broker's
// limit applies after compression, so the room can't be calculated.
func writeFullest(ctx context.Context, write func(context.Context, *kgo.Record) error, forms []*kgo.Record) (form *kgo.Record, err error) {
	for _, form = range forms {
		if err = write(ctx, form); !isTooLarge(err) {
			break
		}
	}
	return form, err
}

// send produces copies of the records. Unlike ProduceSync it returns when ctx ends, also if a
// request is under way.
func send(ctx context.Context, client *kgo.Client, records ...*kgo.Record) []error {
	type result struct {
		index int
		err   error
	}
	done := make(chan result, len(records))
	for i, r := range records {
		clone := *r
		clone.Headers = slices.Clone(r.Headers)
		client.Produce(ctx, &clone, func(_ *kgo.Record, err error) { done <- result{i, err} })
	}
	flushCtx, stopFlush := context.WithCancel(ctx)
	defer stopFlush()
	go func() { _ = client.Flush(flushCtx) }() // only to skip the linger

	results, known := make([]error, len(records)), make([]bool, len(records))
	for range records {
		select {
		case r := <-done:
			results[r.index], known[r.index] = needs("Write", r.err), true
		case <-ctx.Done():
		}
	}
	for i := range results {
		if !known[i] {
			results[i] = ctx.Err()
		}
	}
	return results
}

// missingTopics returns an error for each topic that the cluster is known not to have. The client
// would look for it for many seconds.
func (p *producer) missingTopics(ctx context.Context, topics []string) map[string]error {
	if len(topics) == 0 || optValue[bool](p.client, kgo.AllowAutoTopicCreation) {
		return nil
	}
	resp, err := adapter.Open(ctx, func() (*kmsg.MetadataResponse, error) {
		return p.client.RequestCachedMetadata(ctx, metadataRequest(topics), time.Second)
	}, func(*kmsg.MetadataResponse) {})
	if err != nil {
		return nil // producing will tell
	}
	missing := make(map[string]error)
	for _, t := range resp.Topics {
		if t.Topic != nil && t.ErrorCode == kerr.UnknownTopicOrPartition.Code {
			missing[*t.Topic] = kerr.UnknownTopicOrPartition
		}
	}
	return missing
}
