package idemamqp

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// brittleConn breaks at one of its writes.
type brittleConn struct {
	net.Conn
	writesLeft atomic.Int32
}

func (c *brittleConn) Write(p []byte) (int, error) {
	if c.writesLeft.Add(-1) == 0 {
		_ = c.Close()
	}
	return c.Conn.Write(p)
}

func TestRunDialsAgainIfTheFirstConnectionIsCut(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, nil)
	for write := int32(1); write <= 7; write++ { // from the protocol header to basic.consume
		dials := 0
		b := newBooks(t, succeed)
		stop := q.run(b.Receiver, func() (*amqp.Connection, error) {
			if dials++; dials > 1 {
				return dial()
			}
			return amqp.DialConfig(testkit.RabbitMQ.URL(), amqp.Config{Dial: func(network, addr string) (net.Conn, error) {
				c, err := net.Dial(network, addr)
				brittle := &brittleConn{Conn: c}
				brittle.writesLeft.Store(write)
				return brittle, err
			}})
		})
		testkit.Eventually(q, fmt.Sprint("consumer after a cut at write ", write), func() bool { return b.Status().Consuming })
		require.NoError(t, stop())
		assert.Equal(t, 2, dials)
	}
}

func TestOnlyLoginsThatKeepFailingAreFatal(t *testing.T) {
	var s startErrors
	start := time.Now()
	assert.False(t, s.isFatal(amqp.ErrCredentials, start))
	assert.False(t, s.isFatal(amqp.ErrCredentials, start.Add(time.Second)))
	assert.False(t, s.isFatal(io.ErrUnexpectedEOF, start.Add(2*time.Second)))
	assert.False(t, s.isFatal(amqp.ErrCredentials, start.Add(3*time.Second)))
	assert.True(t, s.isFatal(amqp.ErrCredentials, start.Add(6*time.Second)))
}

func TestRefusalsThatPassAreNotFatal(t *testing.T) {
	for reason, code := range map[string]int{
		"NOT_FOUND - home node 'rabbit@a' of durable queue 'q' in vhost '/' is down or inaccessible": amqp.NotFound,
		"NOT_ALLOWED - access to vhost '/' refused for user 'u': connection limit (1) is reached":    amqp.NotAllowed,
	} {
		assert.False(t, isMisconfiguration(&amqp.Error{Code: code, Reason: reason, Server: true}), reason)
	}
}

func TestABrokerThatDoesNotRespondIsReported(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newQueueWith(t, nil)
	proxy, dial := proxied(t)
	proxy.Freeze()
	b := newBooks(t, succeed)
	q.run(b.Receiver, dial)
	b.log.Await(t, errNoResponse.Error())
	proxy.Restore()
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
}

func TestRunChecksItsQueuesAtTheStart(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	r := newBooks(t, succeed).Receiver
	assert.ErrorContains(t, Run(ctx, dial, q.name, r, 1, WithDeadLetterQueue(q.dead)), "no queue '"+q.dead)
	assert.ErrorContains(t, Run(ctx, dial, q.name, r, 1, WithDeclare()), "inequivalent arg")
	assert.ErrorContains(t, Run(ctx, dial, q.name, r, 1, WithBinding(q.name, "key")), "no exchange '"+q.name)
}
