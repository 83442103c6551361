//go:build slow && unix

package soak

import (
	"context"
	"errors"
	"log/slog"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Alarms, users, limits and restarts can't be tried on a RabbitMQ that other tests share.
func TestSoakRestrictedRabbitMQ(t *testing.T) {
	home := rabbitMQHome(t)
	n := startCluster(t, home).nodes[0]
	for name, check := range map[string]func(restricted){
		"a memory alarm":         restricted.alarm,
		"a user who can't write": restricted.readOnlyRedrive,
		"the least permissions":  restricted.leastPermissions,
		"one consumer a channel": restricted.oneConsumer,
		"a planned restart":      restricted.plannedRestart,
	} {
		t.Run(name, func(t *testing.T) {
			r := restricted{T: t, node: n, home: home}
			conn, err := r.dialAs("guest")()
			require.NoError(t, err)
			defer conn.Close()
			r.conn = conn
			r.channel, err = conn.Channel()
			require.NoError(t, err)
			check(r)
		})
	}
}

type restricted struct {
	*testing.T
	node    *node
	home    string
	conn    *amqp.Connection
	channel *amqp.Channel
}

var errPoison = errors.New("poison")

func (r restricted) alarm() {
	require.NoError(r, idemamqp.DeclareQueue(r.conn, "alarm"))
	r.fill("alarm", 1000)
	r.ctl("set_vm_memory_high_watermark", "absolute", "1MB")
	defer r.ctl("set_vm_memory_high_watermark", "0.6")
	testkit.Eventually(r, "the alarm", func() bool { return strings.Contains(r.ctl("eval", "rabbit_alarm:get_alarms()."), "memory") })

	var handled atomic.Int32
	r.consume("guest", "alarm", func(d *idemamqp.Delivery) error {
		if strings.HasSuffix(d.Msg().MessageId, "0") {
			return idem.WithOutcome(errPoison, idem.Reject)
		}
		handled.Add(1)
		return nil
	}, idemamqp.WithDeclare())
	testkit.Eventually(r, "all are settled", func() bool { return handled.Load() == 900 && r.count("alarm.dead") == 100 })

	var dials atomic.Int32
	publisher := idemamqp.NewPublisher(func() (*amqp.Connection, error) { dials.Add(1); return r.node.dial() }, "amq.fanout")
	defer publisher.Close()
	require.ErrorIs(r, publishLikeARelay(r.T, publisher, "alarm"), context.DeadlineExceeded)
	require.ErrorContains(r, publishLikeARelay(r.T, publisher, "alarm"), "blocks publishers")
	assert.EqualValues(r, 1, dials.Load(), "an alarm is no reason to dial")
}

func (r restricted) readOnlyRedrive() {
	r.declare("readonly")
	r.declare("readonly.dead")
	r.fill("readonly.dead", 30)
	r.addUser("reader", ".*", "^$", ".*")
	for range 22 {
		_, err := idemamqp.Redrive(r.Context(), r.dialAs("reader"), "readonly.dead", "readonly")
		require.ErrorContains(r, err, "ACCESS_REFUSED")
	}
	testkit.Eventually(r, "30 dead letters", func() bool { return r.count("readonly.dead") == 30 }) // a slow queue counts as empty
}

// leastPermissions follows the table in idemamqp's README.
func (r restricted) leastPermissions() {
	const both, dead, queue, exchange = `^least(\.dead)?$`, `^least\.dead$`, `^least$`, `^amq\.default$`
	reject := func(*idemamqp.Delivery) error { return idem.WithOutcome(errPoison, idem.Reject) }
	hasLetter := func() bool { return r.count("least.dead") == 1 }

	r.addUser("declarer", both, exchange, queue)
	conn, err := r.dialAs("declarer")()
	require.NoError(r, err)
	defer conn.Close()
	require.NoError(r, idemamqp.DeclareQueue(conn, "least"))

	r.addUser("consumer", "^$", exchange, queue)
	r.fill("least", 1)
	r.consume("consumer", "least", reject, idemamqp.WithDeadLetterQueue("least.dead"))
	testkit.Eventually(r, "a dead letter", hasLetter)

	r.addUser("binder", "^$", `^bound$`, `^(bound|amq\.topic)$`)
	r.declare("bound")
	var arrived atomic.Bool
	r.consume("binder", "bound", func(*idemamqp.Delivery) error { arrived.Store(true); return nil }, idemamqp.WithBinding("amq.topic", "order.*"))
	testkit.Eventually(r, "a message from the exchange", func() bool {
		require.NoError(r, r.channel.PublishWithContext(r.Context(), "amq.topic", "order.paid", false, false, amqp.Publishing{}))
		return arrived.Load()
	})
	receiver := &idemamqp.Receiver{Handle: func(context.Context, *idemamqp.Delivery) error { return nil }}
	err = idemamqp.Run(r.Context(), r.dialAs("binder"), "bound", receiver, 2, idemamqp.WithBinding("amq.direct", "order"))
	require.ErrorContains(r, err, "ACCESS_REFUSED")

	r.addUser("operator", dead, exchange, dead)
	moved, err := idemamqp.NewDeadLetters(r.dialAs("operator"), "least.dead", "least").Redrive(r.Context(), idemdlq.Filter{Origin: "least"}, nil)
	require.NoError(r, err)
	assert.Equal(r, 1, moved)
}

// The broker closes the connection over a second consumer. Trying again and again would take the
// failing messages over the delivery limit.
func (r restricted) oneConsumer() {
	r.ctl("eval", "application:set_env(rabbit, consumer_max_per_channel, 1).")
	defer r.ctl("eval", "application:set_env(rabbit, consumer_max_per_channel, infinity).")
	r.declare("limited")
	r.fill("limited", 20)
	var runs, deliveries atomic.Int64
	r.consume("guest", "limited", func(d *idemamqp.Delivery) error {
		if d.Msg().MessageId == "0" {
			count, _ := d.Msg().Headers["x-delivery-count"].(int64)
			deliveries.Store(count)
			runs.Add(1)
		}
		return idem.WithOutcome(errPoison, idem.Requeue)
	})
	testkit.Eventually(r, "retries after the refusal", func() bool { return runs.Load() > 500 })
	assert.LessOrEqual(r, deliveries.Load(), int64(11))
}

func (r restricted) plannedRestart() {
	var log testkit.Log
	receiver := &idemamqp.Receiver{Handle: func(context.Context, *idemamqp.Delivery) error { return nil }, Logger: log.Logger()}
	testkit.Start(r, func(ctx context.Context) error {
		return idemamqp.Run(ctx, r.dialAs("guest"), "restarted", receiver, 2, idemamqp.WithDeclare())
	})
	log.Await(r, "idemamqp: consuming")
	r.ctl("stop_app")
	r.ctl("start_app")
	log.Await(r, "level=WARN", "CONNECTION_FORCED")
	log.Await(r, "consuming again")
	assert.Empty(r, log.Lines("level=ERROR"))
}

func (r restricted) ctl(args ...string) string {
	port := freePorts(r.T, 1)[0]
	cmd := exec.CommandContext(r.Context(), filepath.Join(r.home, "lib/rabbitmq/sbin/rabbitmqctl"), args...)
	cmd.Env = append(slices.Clone(r.node.env), "RABBITMQ_CTL_DIST_PORT_MIN="+port, "RABBITMQ_CTL_DIST_PORT_MAX="+port)
	out, err := cmd.CombinedOutput()
	require.NoError(r, err, string(out))
	return string(out)
}

func (r restricted) addUser(name, configure, write, read string) {
	r.ctl("add_user", name, name)
	r.ctl("set_permissions", name, configure, write, read)
}

func (r restricted) dialAs(user string) func() (*amqp.Connection, error) {
	return func() (*amqp.Connection, error) { return amqp.Dial(strings.ReplaceAll(r.node.url, "guest", user)) }
}

func (r restricted) declare(queue string) {
	_, err := r.channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(r, err)
}

func (r restricted) fill(queue string, n int) {
	publisher := idemamqp.NewPublisher(r.dialAs("guest"), "")
	defer publisher.Close()
	msgs := make([]idemoutbox.Message, n)
	for i := range msgs {
		msgs[i] = idemoutbox.Message{ID: strconv.Itoa(i), Topic: queue, Body: []byte("order")}
	}
	require.NoError(r, errors.Join(publisher.Publish(r.Context(), msgs)...))
}

func (r restricted) count(queue string) int {
	state, err := r.channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	assert.NoError(r, err)
	return state.Messages
}

// consume runs two workers until the test ends.
func (r restricted) consume(user, queue string, handle func(*idemamqp.Delivery) error, opts ...idemamqp.Option) {
	receiver := &idemamqp.Receiver{
		Handle:  func(_ context.Context, d *idemamqp.Delivery) error { return handle(d) },
		Backoff: func(int) time.Duration { return 5 * time.Millisecond },
		Logger:  slog.New(slog.DiscardHandler),
	}
	ended := make(chan error, 1)
	go func() { ended <- idemamqp.Run(r.Context(), r.dialAs(user), queue, receiver, 2, opts...) }()
	r.Cleanup(func() { assert.NoError(r, <-ended) })
}
