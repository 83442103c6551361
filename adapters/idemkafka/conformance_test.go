package idemkafka

import (
	"context"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/deploytest"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/tracingtest"
)

func TestDelivery(t *testing.T) {
	simulateSuite(t)
	idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] {
		c := newKafka(t, 1)
		m := c.join(WithDeadLetterTopic(c.dead))
		return idemtest.Broker[*Delivery]{
			Publish: func(_ testing.TB, id string) { c.produce(0, "", id) },
			Next:    func(ctx context.Context) (*Delivery, error) { return m.Next(ctx) },
			TakeBack: func(testing.TB) {
				m.client.Close()
				m = c.join(WithDeadLetterTopic(c.dead))
			},
			DeadLetters: func(_ testing.TB, n int) (ids []string) {
				for _, letter := range c.deadLetters(n) {
					ids = append(ids, header(letter, "id"))
				}
				return ids
			},
		}
	})
}

func TestDeliveryWithoutDeadLetters(t *testing.T) {
	simulateSuite(t)
	idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] {
		c := newKafka(t, 1)
		m := c.join()
		return idemtest.Broker[*Delivery]{
			Publish:  func(_ testing.TB, id string) { c.produce(0, "", id) },
			Next:     func(ctx context.Context) (*Delivery, error) { return m.Next(ctx) },
			TakeBack: func(testing.TB) { m.client.Close(); m = c.join() },
		}
	})
}

func TestConsumer(t *testing.T) {
	simulateSuite(t)
	idemtest.TestConsumer(t, newConsumer)
}

func TestRun(t *testing.T) {
	t.Parallel()
	for name, group := range map[string]func(*Delivery) string{"partition": nil, "key": ByKey, "custom": func(*Delivery) string { return "all" }} {
		t.Run(name, func(t *testing.T) {
			simulateSuite(t)
			idemtest.TestRun(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
				consumer := newConsumer(t)
				run := consumer.Run
				consumer.Run = func(ctx context.Context, r *Receiver, workers int) error {
					if r.Group == nil {
						r.Group = group
					}
					return run(ctx, r, workers)
				}
				return consumer
			})
		})
	}
}

func newConsumer(t testing.TB) idemtest.Consumer[*Delivery] {
	c := newKafka(t, 1)
	wires := &wires{c: c}
	return idemtest.Consumer[*Delivery]{
		Publish:        func(_ testing.TB, ids ...string) { c.produce(0, "", ids...) },
		PublishInOrder: func(_ testing.TB, ids ...string) { c.produce(0, "customer", ids...) },
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, c.opts(wires.dialer()), r, workers, WithID(HeaderID("id")))
		},
		Remaining:    func(testing.TB) int { return c.size(c.topic) - int(max(0, c.committed(0).Offset)) },
		Disconnect:   func(testing.TB) func() { return wires.refuse() },
		Freeze:       func(testing.TB) func() { return wires.hang() },
		Misconfigure: func(testing.TB) { c.deleteTopic(c.topic) },
	}
}

// A stopping member keeps its partition. Then it leaves the group, so nobody waits for its session to end.
func TestRollingDeploy(t *testing.T) {
	onKafka(t, func(t *testing.T) {
		c := newKafka(t, 1)
		deploytest.Check(t, deploytest.Queue[*Delivery]{
			Publish: func(id string) { c.produce(0, id, id) },
			Run: func(ctx context.Context, r *Receiver) error {
				r.Group = ByKey
				return Run(ctx, c.opts(kgo.SessionTimeout(5*time.Minute)), r, 64, WithIDFrom(idemid.Header("id")), WithDeadLetterTopic(c.dead))
			},
			Remaining: func() int { return c.size(c.topic) - int(c.committed(0).Offset) },
			Held:      func() bool { return true }, // they are in the partition
		})
	})
}

func TestPublisher(t *testing.T) {
	simulateSuite(t)
	idemtest.TestPublisher(t, func(t *testing.T) idemtest.PublisherSetup {
		return newKafka(t, 3).withSizeLimit(10_000).publisherSetup(nil)
	})
}

func (c *cluster) withSizeLimit(bytes int) *cluster {
	c.configure(c.topic, "max.message.bytes", strconv.Itoa(bytes))
	return c
}

type publishHook = func(context.Context, idemoutbox.Message, *kgo.Record) error

func (c *cluster) publisherSetup(hook publishHook) idemtest.PublisherSetup {
	wires, m := &wires{c: c}, c.join(WithOutboxID())
	return idemtest.PublisherSetup{
		Publisher: NewPublisher(c.client(wires.dialer(), kgo.DefaultProduceTopic(c.dead))).WithHook(hook),
		Topic:     c.topic,
		Outage:    wires.refuse,
		Refused:   func(m idemoutbox.Message) idemoutbox.Message { m.Body = noise(20_000); return m },
		Receive: func(ctx context.Context) (idemoutbox.Message, error) {
			d, err := m.Next(ctx)
			if err != nil {
				return idemoutbox.Message{}, err
			}
			id, err := d.Identity()
			require.NoError(c.t, err)
			msg := idemoutbox.Message{ID: id.ID, Key: string(d.Msg().Key), Body: d.Msg().Value, Headers: map[string]string{}}
			for _, h := range d.Msg().Headers {
				msg.Headers[h.Key] = string(h.Value)
			}
			return msg, d.Ack(ctx)
		},
	}
}

func TestPublishHook(t *testing.T) {
	onKafka(t, func(t *testing.T) {
		idemtest.TestPublishHook(t, newKafka(t, 1).publisherSetup, func(r *kgo.Record, name, value string) {
			r.Headers = append(r.Headers, newHeader(name, value))
		})
	})
}

// refuseWrites makes writes to a topic fail: on kfake with err, and on Apache Kafka by an ACL.
func (c *cluster) refuseWrites(name string, err *kerr.Error) (restore func()) {
	if !c.isFake() {
		return c.denyWrites(name)
	}
	return c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: name, Err: err, Count: -1}).Remove
}

func TestFullDestination(t *testing.T) {
	onKafka(t, func(t *testing.T) {
		c := newKafka(t, 1)
		idemtest.TestFullDestination(t, c.publisherSetup(nil), c.refuseWrites(c.topic, kerr.KafkaStorageError))
	})
}

func TestPoison(t *testing.T) {
	simulateSuite(t)
	idemtest.TestPoison(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		c := newKafka(t, 1)
		return idemtest.Consumer[*Delivery]{
			Publish: func(_ testing.TB, ids ...string) { c.produce(0, "", ids...) },
			Run: func(ctx context.Context, r *Receiver, workers int) error {
				return Run(ctx, c.opts(), r, workers, WithID(HeaderID("id")), WithDeadLetterTopic(c.dead))
			},
			DeadLetters: func(testing.TB) []string { return c.values(c.dead) },
		}
	})
}

// Its checks cut the round trips of a redrive with a proxy, so they need TCP.
func TestDeadLetters(t *testing.T) {
	t.Parallel()
	idemtest.TestDeadLetters(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
		var c *cluster
		if kafkaserver.HasShared() {
			c = newApache(t, 1)
		} else {
			c = newTCPCluster(t, 1, kfake.NumBrokers(1))
		}
		setup := c.deadLetterSetup()
		setup.Addr = c.brokers[0]
		setup.Via = func(_ testing.TB, proxy string) idemdlq.Queue {
			return NewDeadLetters(c.client(kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
				return c.dial(ctx, network, proxy)
			})), c.dead, "")
		}
		return setup
	})
}

func TestRedrive(t *testing.T) {
	simulateSuite(t)
	idemtest.TestRedrive(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] { return newKafka(t, 1).deadLetterSetup() })
}

func (c *cluster) deadLetterSetup() idemtest.DeadLetterSetup[*Delivery] {
	forbidden := c.topic + ".forbidden"
	c.createTopic(forbidden, 1)
	c.refuseWrites(forbidden, kerr.TopicAuthorizationFailed)
	runAs := func(group string) func(context.Context, *Receiver, int) error {
		return func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, c.opts(kgo.ConsumerGroup(group)), r, workers, WithDeadLetterTopic(c.dead))
		}
	}
	return idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, body string, headers map[string]string) {
			r := kgo.StringRecord(body)
			for name, value := range headers {
				r.Headers = append(r.Headers, newHeader(name, value))
			}
			c.write(r)
		},
		Run:              runAs(c.group),
		RunOther:         runAs(c.group + ".shipping"),
		Body:             func(d *Delivery) string { return string(d.Record().Value) },
		Queue:            NewDeadLetters(c.producer, c.dead, ""),
		Count:            func(testing.TB) int { return c.size(c.dead) },
		Fill:             func(testing.TB) func() { return c.refuseWrites(c.dead, kerr.UnknownServerError) },
		Unwritable:       func(testing.TB) idemdlq.Queue { return NewDeadLetters(c.client(), c.dead, forbidden) },
		Missing:          NewDeadLetters(c.producer, c.topic+".missing", c.topic),
		RefusesSelection: true,
	}
}

func TestBaggageAboveTheSizeLimitIsDropped(t *testing.T) {
	onKafka(t, func(t *testing.T) {
		tracingtest.Check(t, newKafka(t, 1).withSizeLimit(10_000).publisherSetup(nil), nil, 20_000, "baggage")
	})
}
