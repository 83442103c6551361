package idemnats

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/deploytest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestDeliveries(t *testing.T) {
	t.Parallel()
	idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] { return newQueue(t).broker() })
}

func (q *queue) broker() idemtest.Broker[*Delivery] {
	q.Helper()
	s := q.source(WithTerm())
	s.delay = 10 * time.Millisecond
	var delivered []string // where the acks go
	return idemtest.Broker[*Delivery]{
		Publish: func(_ testing.TB, id string) { q.publish(id) },
		Next: func(ctx context.Context) (*Delivery, error) {
			d, err := s.next(ctx)
			if err == nil {
				delivered = append(delivered, d.Msg().Reply())
			}
			return d, err
		},
		// The server delivers what is unacked again, as it does when AckWait is over.
		TakeBack: func(testing.TB) {
			require.NoError(q, s.requeueFetched())
			require.NoError(q, s.conn.Flush())
			s.conn.Close()
			s = q.source(WithTerm())
			for _, reply := range delivered {
				require.NoError(q, q.js.Conn().Publish(reply, []byte("-NAK")))
			}
		},
		Native: func(d *Delivery, o idem.Outcome) error {
			if o == idem.Ack {
				return d.Msg().Ack()
			}
			return d.Msg().Nak()
		},
		DeadLetters: q.terminated(),
	}
}

// terminated returns the ids of the messages that the server reports as terminated.
func (q *queue) terminated() func(t testing.TB, n int) []string {
	q.Helper()
	sub, err := q.js.Conn().SubscribeSync("$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED." + q.name + ".*")
	require.NoError(q, err)
	require.NoError(q, q.js.Conn().Flush())
	return func(t testing.TB, n int) (ids []string) {
		for range n {
			msg, err := sub.NextMsg(testkit.Patience)
			require.NoError(t, err)
			var advisory struct {
				Sequence uint64 `json:"stream_seq"`
			}
			require.NoError(t, json.Unmarshal(msg.Data, &advisory))
			rejected, err := q.stream.GetMsg(t.Context(), advisory.Sequence)
			require.NoError(t, err)
			ids = append(ids, rejected.Header.Get(jetstream.MsgIDHeader))
		}
		return ids
	}
}

func TestConsumer(t *testing.T) {
	t.Parallel()
	idemtest.TestConsumer(t, func(t testing.TB) idemtest.Consumer[*Delivery] { return newQueue(t).consumer(false) })
}

func TestConsumerThroughAWrapper(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	idemtest.TestConsumer(t, func(t testing.TB) idemtest.Consumer[*Delivery] { return newQueue(t).consumer(true) })
}

func TestRun(t *testing.T) {
	t.Parallel()
	idemtest.TestRun(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		return newQueue(t, withAckWait(time.Hour)).consumer(false)
	})
}

func TestRunThroughAWrapper(t *testing.T) {
	testkit.Slow(t) // after a stall of a second the client's Fetch gives up, and its messages wait for AckWait
	t.Parallel()
	idemtest.TestRun(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		return newQueue(t, withAckWait(time.Hour)).consumer(true)
	})
}

func (q *queue) consumer(wrapped bool) idemtest.Consumer[*Delivery] {
	proxy, remote := q.connectByProxy()
	var refusing atomic.Bool
	publish := func(_ testing.TB, ids ...string) { q.publishAll(ids) }
	return idemtest.Consumer[*Delivery]{
		Publish:        publish,
		PublishInOrder: publish,
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			js := remote
			if refusing.Load() { // the first request has to time out
				js = withTimeout(q, js, 100*time.Millisecond)
			}
			if wrapped {
				js = wrap(js)
			}
			return Run(ctx, js, q.name, consumerName, r, workers, func(s *source) { s.delay = 10 * time.Millisecond })
		},
		Remaining: func(testing.TB) int {
			info := q.info()
			return int(info.NumPending) + info.NumAckPending
		},
		Undelivered: func(testing.TB) int { return int(q.info().NumPending) },
		LimitDeliveries: func(t testing.TB) int {
			require.NoError(t, q.stream.DeleteConsumer(t.Context(), consumerName))
			q.config.MaxDeliver = 2
			q.configure(q.config)
			return q.config.MaxDeliver
		},
		ShortenDeadline: func(t testing.TB) time.Duration {
			testkit.Slow(t)
			q.config.AckWait = shortWait
			q.configure(q.config)
			return shortWait
		},
		Disconnect:   func(testing.TB) func() { refusing.Store(true); proxy.Refuse(); return proxy.Restore },
		Freeze:       func(t testing.TB) func() { testkit.Long(t); proxy.Freeze(); return proxy.Restore },
		Misconfigure: func(t testing.TB) { require.NoError(t, q.stream.DeleteConsumer(t.Context(), consumerName)) },
	}
}

func (q *queue) runner(consumer string, opts ...Option) func(context.Context, *Receiver, int) error {
	js := connectTo(q, q.url())
	return func(ctx context.Context, r *Receiver, workers int) error {
		return Run(ctx, js, q.name, consumer, r, workers, opts...)
	}
}

func TestRollingDeploy(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withAckWait(time.Hour))
	_, deadLetters := q.createDeadLetters()
	deploytest.Check(t, deploytest.Queue[*Delivery]{
		Publish:   q.publish,
		Run:       func(ctx context.Context, r *Receiver) error { return q.runner(consumerName, deadLetters)(ctx, r, 16) },
		Remaining: func() int { return q.info().NumAckPending },
	})
}

func TestPoison(t *testing.T) {
	t.Parallel()
	idemtest.TestPoison(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		q := newQueue(t)
		_, option := q.createDeadLetters()
		return idemtest.Consumer[*Delivery]{
			Publish: func(_ testing.TB, ids ...string) { q.publishAll(ids) },
			Run:     q.runner(consumerName, option),
			DeadLetters: func(testing.TB) (ids []string) {
				for _, letter := range q.list(idemdlq.Filter{}) {
					ids = append(ids, letter.MessageID)
				}
				return ids
			},
		}
	})
}

func TestDeadLetters(t *testing.T) {
	t.Parallel()
	for name, withID := range map[string]bool{"with ids": true, "without ids": false} {
		t.Run(name, func(t *testing.T) {
			if withID {
				testkit.Long(t)
			}
			t.Parallel()
			idemtest.TestDeadLetters(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
				return newClusterQueue(t).deadLetterSetup(withID)
			})
		})
	}
}

func TestRedrive(t *testing.T) {
	t.Parallel()
	idemtest.TestRedrive(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] { return newQueue(t).deadLetterSetup(true) })
}

func (q *queue) deadLetterSetup(withID bool) idemtest.DeadLetterSetup[*Delivery] {
	dead, option := q.createDeadLetters()
	q.configure(jetstream.ConsumerConfig{Durable: "shipping"})
	return idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, body string, headers map[string]string) {
			header := nats.Header{}
			for name, value := range headers {
				header.Set(name, value)
			}
			if withID {
				header.Set(jetstream.MsgIDHeader, body)
			}
			q.publishMsg(header, []byte(body))
		},
		Run:      q.runner(consumerName, option),
		RunOther: q.runner("shipping"),
		Body:     func(d *Delivery) string { return string(d.Msg().Data()) },
		Queue:    NewDeadLetters(q.js, q.deadPrefix()),
		Count:    func(testing.TB) int { return q.length(dead) },
		Fill: func(t testing.TB) func() {
			q.limit(dead, 1, time.Hour)
			_, err := q.js.Publish(t.Context(), q.deadPrefix()+".filler", nil)
			require.NoError(t, err)
			return func() { require.NoError(t, dead.DeleteMsg(t.Context(), 1)) }
		},
		Unwritable: func(testing.TB) idemdlq.Queue { return NewDeadLetters(refusedJS{q.js}, q.deadPrefix()) },
		Missing:    NewDeadLetters(q.js, q.deadPrefix()+"-misspelt"),
		Addr:       q.js.Conn().ConnectedAddr(),
		Via: func(t testing.TB, proxyAddr string) idemdlq.Queue {
			return NewDeadLetters(connectTo(t, proxyAddr, nats.NoReconnect()), q.deadPrefix())
		},
	}
}

// refusedJS publishes with a condition that the server finds false.
type refusedJS struct{ jetstream.JetStream }

func (js refusedJS) PublishMsg(ctx context.Context, msg *nats.Msg, _ ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	return js.JetStream.PublishMsg(ctx, msg, jetstream.WithExpectStream("another"))
}
