package idemnats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
)

const (
	headerBlockOverhead = len("NATS/1.0\r\n\r\n")
	headerOverhead      = len(": \r\n")
	maxHeaderBlock      = math.MaxUint16 // JetStream stores no more
)

// open checks that dead letters would be kept, and would not come to the consumer again.
func (l *DeadLetters) open(ctx context.Context, s *source) error {
	l.js = s.js
	stream, err := l.stream(ctx)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("%w: %w", idem.ErrInvalidOption, err)
	}
	if err != nil {
		return err
	}
	config := stream.CachedInfo().Config
	switch {
	case config.Name == s.consumer.CachedInfo().Stream:
		return fmt.Errorf("%w: the consumed stream %q stores these subjects, must be another stream", idem.ErrInvalidOption, config.Name)
	case config.Retention == jetstream.InterestPolicy:
		return fmt.Errorf("%w: stream %q has the interest policy, which drops what nobody consumes, must have another", idem.ErrInvalidOption, config.Name)
	case evicts(config):
		s.log(ctx, slog.LevelWarn, "idemnats: the dead-letter stream deletes old dead letters when it is full",
			"stream", config.Name, "hint", "set DiscardNew, and with MaxMsgsPerSubject also DiscardNewPerSubject")
	}
	if cluster := s.consumer.CachedInfo().Cluster; cluster != nil && len(cluster.Replicas) > 0 && config.Replicas <= 1 {
		s.log(ctx, slog.LevelWarn, "idemnats: the dead-letter stream isn't replicated, so one lost disk loses its dead letters",
			"stream", config.Name, "hint", "give it the Replicas of the consumed stream")
	}
	return nil
}

// evicts reports whether a stream makes room for new messages by deleting old ones.
func evicts(config jetstream.StreamConfig) bool {
	return config.Discard == jetstream.DiscardOld && (config.MaxMsgs > 0 || config.MaxBytes > 0) ||
		config.MaxMsgsPerSubject > 0 && !config.DiscardNewPerSubject
}

// add returns when the stream has stored the dead letter of d.
func (l *DeadLetters) add(ctx context.Context, d *Delivery, reason, readID string) error {
	if d.Lost() {
		return adapter.ErrLost
	}
	if err := checkConnected(l.js.Conn()); err != nil {
		return err
	}
	limit := int(l.js.Conn().MaxPayload())
	err := l.write(ctx, l.encode(d, reason, readID, limit))
	if !isTooLarge(err) {
		return err
	}
	stream, err := l.stream(ctx)
	if err != nil {
		return err
	}
	if size := int(stream.CachedInfo().Config.MaxMsgSize); size > 0 {
		limit = min(limit, size)
	}
	return l.write(ctx, l.encode(d, reason, readID, limit))
}

// write prefers a second dead letter to waiting until the stream forgets an id that it has refused.
func (l *DeadLetters) write(ctx context.Context, letter *nats.Msg) error {
	_, err := store(ctx, l.js, letter)
	if errors.Is(err, errNotStored) {
		letter.Header.Del(jetstream.MsgIDHeader)
		_, err = store(ctx, l.js, letter)
	}
	return err
}

// encode returns the dead letter of d, with those of idem's headers that fit into limit bytes. The
// message's subject is kept in that of the dead letter, where it doesn't count for any size limit.
func (l *DeadLetters) encode(d *Delivery, reason, readID string, limit int) *nats.Msg {
	msg := &nats.Msg{Subject: l.prefix + "." + d.msg.Subject(), Header: publisherHeaders(d.msg.Headers()), Data: d.msg.Data()}
	var optional []adapter.Header
	if id := d.Header(jetstream.MsgIDHeader); id != "" {
		msg.Header.Set(msgIDHeader, id)
	} else {
		optional = append(optional, adapter.Header{Name: positionHeader, Value: messageID(d.Msg())})
	}
	optional = append(optional,
		adapter.Header{Name: adapter.OriginHeader, Value: fmt.Sprintf("%s@%d", d.source.name, d.meta.Sequence.Stream)},
		adapter.Header{Name: adapter.DeliveriesHeader, Value: strconv.FormatUint(d.meta.NumDelivered, 10)},
		adapter.Header{Name: adapter.ErrorHeader, Value: reason},
		// With an id of its own, a rejection that is repeated leaves one dead letter.
		adapter.Header{Name: jetstream.MsgIDHeader, Value: d.source.name + "@" + position(d.meta)},
		adapter.Header{Name: adapter.ReadIDHeader, Value: readID},
	)
	used := max(payloadSize(msg)-len(msg.Data), headerBlockOverhead)
	room := min(limit-len(msg.Data), maxHeaderBlock) - used
	for _, h := range adapter.Fit(room, headerOverhead, optional...) {
		msg.Header.Set(h.Name, h.Value)
	}
	return msg
}

// publisherHeaders returns the headers that move with a message. Those of NATS were instructions for
// one publish: elsewhere they could refuse the message, let it expire, or purge the stream.
func publisherHeaders(all nats.Header) nats.Header {
	kept := nats.Header{}
	for name, values := range all {
		if !strings.HasPrefix(name, "Nats-") && !adapter.DescribesDeadLetter(name) {
			kept[name] = values
		}
	}
	return kept
}
