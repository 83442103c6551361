package idemkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/backoff"
)

// errorTTL is how long an error counts if no success follows. It is longer than the client's dial
// timeout and backoff, so that a lasting error has come again by then.
const errorTTL = 20 * time.Second

// attempt is the result of something that the client repeats while it fails.
type attempt struct {
	err error
	at  time.Time
}

func (a attempt) recentError() error {
	if time.Since(a.at) > errorTTL {
		return nil
	}
	return a.err
}

// health is whether the source can consume. It reports that to the receiver that calls Next.
type health struct {
	linkSharesLogger bool // so the source needn't repeat the link's warning
	warnings         backoff.Throttle
	loggedIn         atomic.Bool           // a broker has accepted the credentials
	coordinator      atomic.Pointer[int32] // the broker that has responded for the group; nil if none is known

	mu          sync.Mutex // protects what follows
	link        *idem.Link
	linkCtx     context.Context // ends with the link's Consume
	up          bool
	lastSuccess time.Time         // when records or an assignment came
	failedPoll  attempt           // the latest since then
	lastConnect attempt           // to any broker
	throttleEnd time.Time         // of the longest pause that a broker has imposed
	connects    map[int32]attempt // the latest to each broker
}

// attach links to the Consume that ctx comes from, if any, until ctx ends.
func (h *health) attach(ctx context.Context, queue string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.link != nil && h.linkCtx.Err() == nil {
		return
	}
	h.link, h.linkCtx = idem.NewLinkFrom(ctx, queue), ctx
	if h.link == nil {
		return
	}
	context.AfterFunc(ctx, h.link.Close)
	if h.up {
		h.link.Up(ctx) // a new link logs nothing
	}
}

// detach closes the link now. The end of its context does that only in the background.
func (h *health) detach() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.link != nil {
		h.link.Close()
		h.link = nil
	}
}

// set records why the source can't consume, or nil. It reports whether a receiver was told.
func (h *health) set(err error) bool {
	h.mu.Lock()
	h.up = err == nil
	link, ctx := h.link, h.linkCtx
	h.mu.Unlock()
	switch {
	case link == nil || ctx.Err() != nil:
		return false
	case err == nil:
		link.Up(ctx)
	default:
		link.Down(ctx, err)
	}
	return true
}

// succeeded is called when records or an assignment have come.
func (h *health) succeeded() {
	h.mu.Lock()
	h.lastSuccess, h.failedPoll = time.Now(), attempt{}
	h.mu.Unlock()
	h.set(nil)
}

func (h *health) succeededSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lastSuccess.After(t)
}

func (h *health) pollFailed(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failedPoll = attempt{err, time.Now()}
}

func (h *health) recentPollError() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.failedPoll.recentError()
}

// throttled records that a broker doesn't respond for a while, since the client is over its quota.
func (h *health) throttled(pause time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if end := time.Now().Add(pause); end.After(h.throttleEnd) {
		h.throttleEnd = end
	}
}

func (h *health) throttledSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.throttleEnd.After(t)
}

// connected records the result of dialing a broker and authenticating with it.
func (h *health) connected(broker kgo.BrokerMetadata, err error) {
	if errors.Is(err, context.Canceled) { // the client has withdrawn its request
		return
	}
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the broker has closed the connection; if that lasts, check TLS and the credentials: %w", err)
	}
	if err != nil {
		err = fmt.Errorf("connecting to %s:%d: %w", broker.Host, broker.Port, err)
	} else {
		h.loggedIn.Store(true)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.connects == nil {
		h.connects = make(map[int32]attempt)
	}
	h.lastConnect = attempt{err, time.Now()}
	h.connects[broker.NodeID] = h.lastConnect
}

func (h *health) lastConnectError() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lastConnect.recentError()
}

func (h *health) brokerError(node int32) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connects[node].recentError()
}

var fatalErrors = []error{
	kgo.ErrClientClosed,
	kerr.UnknownTopicID,   // the topic was deleted and recreated
	kerr.OffsetOutOfRange, // the client reports it only with NoResetOffset
	kerr.SaslAuthenticationFailed, kerr.UnsupportedSaslMechanism,
	kerr.GroupAuthorizationFailed, kerr.TopicAuthorizationFailed,
	kerr.InvalidSessionTimeout, kerr.InvalidGroupID, kerr.UnsupportedAssignor, kerr.InvalidRegularExpression,
}

// isFatal reports whether only a person or a new client can mend err.
// A login that has worked may work again: brokers also refuse one when they are overloaded.
func (h *health) isFatal(err error) bool {
	if err == nil || errors.Is(err, kerr.SaslAuthenticationFailed) && h.loggedIn.Load() {
		return false
	}
	// After either of these the client never fetches the partition again. The second, which
	// belongs to Offset.AtCommitted, isn't exported.
	_, tooLarge := errors.AsType[*kgo.ErrDecompressTooLarge](err)
	return tooLarge || strings.Contains(err.Error(), "no prior committed offset") || isAnyOf(err, fatalErrors)
}

// needs names the permission in an error that is about a missing one.
func needs(permission string, err error) error {
	if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed) {
		return fmt.Errorf("the client needs the permission %s: %w", permission, err)
	}
	return err
}

func isAnyOf(err error, targets []error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// report handles an error of a poll: a fatal one is left for Next, and others are logged.
func (s *Source) report(topic string, partition int32, cause error) {
	what := s.topics
	if topic != "" {
		what = fmt.Sprintf("%s/%d", topic, partition)
	}
	err := fmt.Errorf("idemkafka: consuming %s: %w", what, needs("Read", cause))
	if errors.Is(cause, kerr.UnknownTopicID) {
		err = fmt.Errorf("idemkafka: consuming %s: the topic was deleted, and perhaps made again; only a new client can go on: %w", what, cause)
	}
	_, dataLoss := errors.AsType[*kgo.ErrDataLoss](cause)
	switch {
	case s.health.isFatal(cause):
		s.mu.Lock()
		defer s.mu.Unlock()
		s.fail(err)
	case dataLoss: // reported only once, so never throttled
		s.log(slog.LevelError, "idemkafka: the cluster has lost records", "topic", topic, "partition", partition, "error", cause)
	default:
		s.health.pollFailed(err)
		s.warn("topic", cmp.Or(topic, s.topics), "partition", partition, "error", cause)
	}
}

// warn logs a disturbance, at a bounded rate.
func (s *Source) warn(args ...any) {
	if s.health.warnings.Allow(adapter.LogInterval) {
		s.log(slog.LevelWarn, "idemkafka: consuming is disturbed", args...)
	}
}
