package idemamqp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	maxReconnectDelay = 30 * time.Second
	// stableSession is how long a session without messages must last to reset the reconnect's backoff.
	stableSession = 5 * time.Second
	// reportInterval is how often the link is told of a fault that causes no new errors.
	reportInterval = 5 * time.Second
)

var errNoResponse = errors.New("the broker doesn't respond")

// consumer consumes a queue on one connection after the other.
type consumer struct {
	config
	stopCtx       context.Context // Run's
	dial          dialer
	logger        *slog.Logger
	status        func() idem.Status
	link          *idem.Link
	retry         adapter.FetchRetry
	stableAfter   time.Duration
	deadLetters   *sender // dials only when it is used
	running       running // only with a handover
	limitLog      limitLog
	alarmWarnings backoff.Throttle
	streamWarning sync.Once
	extraRefused  atomic.Bool // the broker limits the consumers of a channel
	queueGone     atomic.Bool // that has been logged since the latest session

	// Only for the goroutine that calls next.
	session     *session // nil between connections
	started     bool     // there has been a session
	startErrors startErrors
	errorLogs   map[failureKind]*backoff.Throttle
}

type failureKind struct {
	replyCode int
	level     slog.Level
}

func newConsumer(stopCtx context.Context, dial dialer, receiver *Receiver, cfg config) *consumer {
	c := &consumer{
		config:      cfg,
		stopCtx:     stopCtx,
		dial:        dial,
		logger:      receiver.Logger,
		status:      receiver.Status,
		link:        receiver.NewLink(cfg.queue),
		stableAfter: stableSession,
		deadLetters: newSender(dial, 1),
		running:     running{ids: make(map[*Delivery]string)},
		errorLogs:   make(map[failureKind]*backoff.Throttle),
	}
	c.deadLetters.failFast = cfg.hasDeadLetterExchange() // which works during an alarm
	c.retry.Link, c.retry.MaxDelay = c.link, maxReconnectDelay
	c.limitLog.log, c.limitLog.deadLettered = c.log, cfg.brokerDeadLetters
	return c
}

// next returns the next message. It connects as often as that takes.
func (c *consumer) next(ctx context.Context) (*Delivery, error) {
	for {
		d, err := c.receive(ctx)
		switch {
		case err == nil:
			return d, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case !c.startErrors.isFatal(err, time.Now()): // it passes by itself, as a restart of the broker does
			c.logFailure(slog.LevelWarn, err)
		case c.started:
			c.reportIfGone(err)
			c.logFailure(slog.LevelError, err)
		default:
			return nil, fmt.Errorf("idemamqp: queue %q: %w", c.queue, err)
		}
		c.disconnect()
		c.retry.Failed(ctx, err)
	}
}

func (c *consumer) receive(ctx context.Context) (*Delivery, error) {
	if c.session == nil {
		s, err := c.connect(ctx)
		if err != nil {
			return nil, err
		}
		c.session, c.started = s, true
		c.queueGone.Store(false)
		c.log(slog.LevelInfo, "idemamqp: consuming")
		c.link.Up(ctx)
		go s.watch()
		go s.manageConsumers()
		if c.declare { // so it is a quorum queue, which the user may inspect
			go s.watchLeader(reportInterval, inspectQueue)
		}
	}
	return c.session.next(ctx)
}

func (c *consumer) connect(ctx context.Context) (*session, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	connected := make(chan struct{})
	go c.reportUntil(connected, errNoResponse)
	defer func() { connected <- struct{}{} }() // a send, so that no report comes afterwards

	conn, err := c.dial.connect(ctx)
	if err != nil {
		return nil, err
	}
	s, first := newSession(c, conn), !c.started
	err = adapter.Call(ctx, func() error {
		if err := c.prepareQueues(conn, first); err != nil {
			return err
		}
		for _, b := range c.bindings {
			if err := b.bind(conn, c.queue); err != nil {
				return fmt.Errorf("WithBinding(%q, %q): %w", b.exchange, b.key, err)
			}
		}
		return s.subscribe()
	})
	if err != nil {
		_ = closeConnection(conn) // err tells more
		return nil, err
	}
	return s, nil
}

func (c *consumer) prepareQueues(conn *amqp.Connection, firstConnection bool) error {
	switch {
	case c.declare:
		if !firstConnection {
			_, err := inspectQueue(conn, c.queue)
			c.reportIfGone(err)
		}
		return declareQueues(conn, c.queue, *c.deadLetterQueue)
	case c.deadLetterQueue != nil && firstConnection:
		// Other errors don't tell that the queue is missing: the user may only lack the right to ask.
		if _, err := inspectQueue(conn, *c.deadLetterQueue); replyCode(err) == amqp.NotFound {
			return fmt.Errorf("WithDeadLetterQueue: %w", err)
		}
	}
	return nil
}

// reportIfGone logs the loss of the queue, once, if err says that the queue doesn't exist. The reply
// code alone could also mean a missing exchange, or a queue whose node is down.
func (c *consumer) reportIfGone(err error) {
	gone := replyCode(err) == amqp.NotFound && strings.Contains(err.Error(), "NOT_FOUND - no queue")
	if !gone || c.queueGone.Swap(true) {
		return
	}
	if len(c.bindings) > 0 {
		c.log(slog.LevelError, "idemamqp: the queue is gone, so messages may be lost")
		return
	}
	c.log(slog.LevelError, "idemamqp: the queue and its bindings are gone, so messages may be lost",
		"hint", "bind the queue again, or pass WithBinding")
}

// reportUntil keeps telling the link of err, until it can receive from done.
func (c *consumer) reportUntil(done <-chan struct{}, err error) {
	for {
		select {
		case <-time.After(reportInterval):
			c.link.Down(c.stopCtx, err)
		case <-done:
			return
		}
	}
}

// logFailure logs each kind of failure at a bounded rate, so that a new kind shows at once.
func (c *consumer) logFailure(level slog.Level, err error) {
	kind := failureKind{replyCode(err), level}
	if c.errorLogs[kind] == nil {
		c.errorLogs[kind] = new(backoff.Throttle)
	}
	if c.errorLogs[kind].Allow(adapter.LogInterval) {
		c.log(level, "idemamqp: not consuming, will connect again", "error", err)
	}
}

// warnOfStream warns if msg comes from a stream. Nothing else tells a client the type of a queue.
func (c *consumer) warnOfStream(msg *amqp.Delivery) {
	if offset, ok := msg.Headers[streamOffsetHeader]; ok {
		c.streamWarning.Do(func() {
			c.log(slog.LevelWarn, "idemamqp: the queue is a stream, which Run reads from its end: "+
				"messages published while it isn't connected are never handled; use a quorum queue", "offset", offset)
		})
	}
}

func (c *consumer) warnOfAlarm(err error) {
	if c.alarmWarnings.Allow(adapter.LogInterval) {
		c.log(slog.LevelWarn, "idemamqp: rejecting through the dead-letter exchange", "error", err)
	}
}

func (c *consumer) log(level slog.Level, text string, args ...any) {
	logging.Log(c.stopCtx, c.logger, level, text, append([]any{"queue", c.queue}, args...)...)
}

func (c *consumer) disconnect() {
	if c.session != nil {
		c.session.close()
		c.session = nil
	}
}

// close closes both connections at once, since each may have to wait for a timeout.
func (c *consumer) close() {
	c.link.Close()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_ = c.deadLetters.close() // each dead letter was confirmed before its message was acked
	}()
	c.disconnect()
	<-closed
}
