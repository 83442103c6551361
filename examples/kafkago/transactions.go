package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/protocol"
	"github.com/segmentio/kafka-go/protocol/fetch"

	"github.com/idem-go/idem/examples/internal/billing"
)

// fetchTimeout ends a fetch from a broker whose machine has died. kafka-go's transport has no such timeout.
var fetchTimeout = 30 * time.Second

// transactions tells which messages of one topic are committed records. Even with ReadCommitted,
// the Reader of kafka-go 0.4.51 returns aborted records and transaction markers, and a Message
// doesn't show that. So this fetches them a second time, with the details that the Reader drops.
//
// Leave it out if no producer of the topic uses transactions.
type transactions struct {
	broker    string
	committed map[int]map[int64]bool // by partition, for each offset of the latest fetch
}

// skipAborted passes on only committed records, since an aborted one would use up its id.
func (t *transactions) skipAborted(handle billing.Handler) billing.Handler {
	return func(ctx context.Context, r billing.Record) bool {
		var committed bool
		known := billing.Retry(ctx, r, func() (err error) {
			committed, err = t.isCommitted(ctx, r)
			if errors.Is(err, kafka.OffsetOutOfRange) { // no retry brings it back
				slog.Error("skipping a record that the broker has deleted before it was handled", "record", r.String())
				return nil
			}
			return err
		})
		return known && (!committed || handle(ctx, r))
	}
}

func (t *transactions) isCommitted(ctx context.Context, msg billing.Record) (bool, error) {
	if committed, known := t.committed[msg.Partition][msg.Offset]; known {
		return committed, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	const maxBytes = 1 << 20
	resp, err := kafka.DefaultTransport.RoundTrip(ctx, kafka.TCP(t.broker), &fetch.Request{
		ReplicaID: -1, SessionEpoch: -1, MaxBytes: maxBytes, IsolationLevel: int8(kafka.ReadCommitted),
		Topics: []fetch.RequestTopic{{Topic: msg.Topic, Partitions: []fetch.RequestPartition{{
			Partition: int32(msg.Partition), FetchOffset: msg.Offset, CurrentLeaderEpoch: -1, PartitionMaxBytes: maxBytes,
		}}}},
	})
	if err != nil {
		return false, err
	}
	offsets := make(map[int64]bool)
	for _, topic := range resp.(*fetch.Response).Topics {
		for _, partition := range topic.Partitions {
			if err := classify(partition, offsets); err != nil {
				return false, err
			}
		}
	}
	if len(offsets) == 0 {
		return false, fmt.Errorf("the broker has sent no record for offset %d", msg.Offset)
	}
	t.committed[msg.Partition] = offsets
	return offsets[msg.Offset], nil // if it is missing, it has been compacted away
}

// classify notes for each fetched offset whether it is a committed record. An aborted transaction
// reaches from its first offset to its producer's next marker.
func classify(p fetch.ResponsePartition, committed map[int64]bool) error {
	if p.ErrorCode != 0 {
		return kafka.Error(p.ErrorCode)
	}
	stream, ok := p.RecordSet.Records.(*protocol.RecordStream)
	if !ok { // there are no records
		return nil
	}
	aborted := p.AbortedTransactions
	for _, batch := range stream.Records {
		visible := true
		switch b := batch.(type) {
		case *protocol.ControlBatch:
			visible, aborted = false, slices.DeleteFunc(aborted, begunBy(b.ProducerID, b.BaseOffset))
		case *protocol.RecordBatch:
			visible = !b.Attributes.Transactional() || !slices.ContainsFunc(aborted, begunBy(b.ProducerID, b.BaseOffset))
		}
		record, err := batch.ReadRecord()
		for ; err == nil; record, err = batch.ReadRecord() {
			committed[record.Offset] = visible
		}
		if !errors.Is(err, io.EOF) {
			return err
		}
	}
	return nil
}

func begunBy(producer, offset int64) func(fetch.ResponseTransaction) bool {
	return func(t fetch.ResponseTransaction) bool { return t.ProducerID == producer && t.FirstOffset <= offset }
}
