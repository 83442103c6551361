package idemamqp

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

var errBlocked = errors.New("the broker blocks publishers")

// sendConn is a connection of a sender.
type sendConn struct {
	*amqp.Connection
	idle      chan *confirmChannel
	unblocked atomic.Pointer[context.Context] // ends when the broker blocks the connection
	stall     stall
	dropped   atomic.Bool  // it takes no new batch
	batches   atomic.Int32 // those that are under way
}

func newSendConn(conn *amqp.Connection) *sendConn {
	c := &sendConn{Connection: conn, idle: make(chan *confirmChannel, maxSendChannels)}
	block := c.unblock()
	notices := conn.NotifyBlocked(make(chan amqp.Blocking, 1))
	go func() {
		for notice := range notices {
			c.stall.end()
			if notice.Active {
				block(fmt.Errorf("%w: %s", errBlocked, notice.Reason))
			} else {
				block = c.unblock()
			}
		}
	}()
	return c
}

func (c *sendConn) isUsable() bool { return c != nil && !c.dropped.Load() && !c.IsClosed() }

// endBatch closes a dropped connection after its last batch, since a more patient call may still get its confirms.
// It skips the closing handshake, which a stalled node may never finish.
func (c *sendConn) endBatch() {
	if c.batches.Add(-1) == 0 && c.dropped.Load() {
		go func() { _ = c.CloseDeadline(time.Now()) }()
	}
}

func (c *sendConn) unblock() (block context.CancelCauseFunc) {
	ctx, block := context.WithCancelCause(context.Background())
	c.unblocked.Store(&ctx)
	return block
}

// blocked returns an error that wraps errBlocked during a resource alarm, and otherwise nil.
func (c *sendConn) blocked() error { return context.Cause(*c.unblocked.Load()) }

// untilBlocked returns a context that also ends when the broker blocks the connection.
func (c *sendConn) untilBlocked(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(*c.unblocked.Load(), cancel)
	return ctx, func() { stop(); cancel() }
}

// acquireChannel fails while the connection is blocked: each retry would pile up in the socket,
// and arrive as a duplicate later.
func (c *sendConn) acquireChannel(ctx context.Context, maxBatch int) (*confirmChannel, error) {
	if err := c.blocked(); err != nil {
		return nil, err
	}
	select {
	case ch := <-c.idle:
		return ch, nil
	default:
		open := func() (*confirmChannel, error) { return openConfirmChannel(c.Connection, maxBatch) }
		return adapter.Open(ctx, open, (*confirmChannel).discard)
	}
}
