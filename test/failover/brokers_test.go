//go:build slow && unix

package failover

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

type broker struct {
	newQueue func() string // with a place for dead letters
	connect  func(addrs []string) client
	all      []string // the addresses for a replica; the first goes silent
	healthy  []string // those for the test's own clients
}

type client struct {
	publisher idemoutbox.Publisher
	consume   func(context.Context, consumer) error
}

func rabbitNodes(settings string) func(*testing.T) system {
	return func(t *testing.T) system {
		s := system{openDatabase: healthyDatabase(t), broker: healthyBroker(t)}
		s.broker.all, s.fault = twoURLs(t, testkit.RabbitMQ.URL(), settings)
		return s
	}
}

// dialAny returns a dial that tries the nodes in a random order.
func dialAny(urls []string) func() (*amqp.Connection, error) {
	return func() (*amqp.Connection, error) {
		failures := errors.New("no node of RabbitMQ is available")
		for _, i := range rand.Perm(len(urls)) {
			conn, err := amqp.Dial(urls[i])
			if err == nil {
				return conn, nil
			}
			failures = errors.Join(failures, err)
		}
		return nil, failures
	}
}

// healthyBroker is the shared RabbitMQ.
func healthyBroker(t *testing.T) broker {
	direct := []string{testkit.RabbitMQ.URL()}
	conn, err := amqp.Dial(direct[0])
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	admin, err := conn.Channel()
	require.NoError(t, err)
	newQueue := func() string {
		name := testkit.Name()
		require.NoError(t, idemamqp.DeclareQueue(conn, name))
		t.Cleanup(func() {
			_, _ = admin.QueueDelete(name, false, false, false)
			_, _ = admin.QueueDelete(name+".dead", false, false, false)
		})
		return name
	}
	connect := func(urls []string) client {
		publisher := idemamqp.NewPublisher(dialAny(urls), "")
		t.Cleanup(func() { _ = publisher.Close() })
		return client{publisher, func(ctx context.Context, c consumer) error {
			return idemamqp.Run(ctx, dialAny(urls), c.queue, receiver[*idemamqp.Delivery](c), workers, idemamqp.WithDeclare())
		}}
	}
	return broker{newQueue, connect, direct, direct}
}

// kafkaCluster freezes one of three brokers. It coordinates all groups, and leads a partition of each topic.
func kafkaCluster(settings ...kgo.Opt) func(*testing.T) system {
	return func(t *testing.T) system {
		cluster := kafkaserver.Start(t, kafkaserver.Kafka44, 3, "offsets.topic.num.partitions=1", "min.insync.replicas=2")
		open := func(opts ...kgo.Opt) *kgo.Client {
			c, err := kgo.NewClient(opts...)
			require.NoError(t, err)
			t.Cleanup(c.Close)
			return c
		}
		admin := open(kgo.SeedBrokers(cluster.Brokers...))
		var victim int
		testkit.Eventually(t, "the groups have a coordinator", func() bool {
			found := kadm.NewClient(admin).FindGroupCoordinators(t.Context(), "any")["any"]
			victim = int(found.NodeID)
			return found.Err == nil
		})
		newQueue := func() string {
			name := testkit.Name()
			created, err := kadm.NewClient(admin).CreateTopics(t.Context(), 3, 3, nil, name, name+".dead")
			require.NoError(t, errors.Join(err, created.Error()))
			return name
		}
		connect := func(seeds []string) client {
			opts := slices.Concat(settings, []kgo.Opt{kgo.SeedBrokers(seeds...)})
			return client{idemkafka.NewPublisher(open(opts...)), func(ctx context.Context, c consumer) error {
				r := receiver[*idemkafka.Delivery](c)
				r.Group = idemkafka.ByKey
				return idemkafka.Run(ctx, append(opts, kgo.ConsumerGroup(c.queue), kgo.ConsumeTopics(c.queue)), r, workers,
					idemkafka.WithDeadLetterTopic(c.queue+".dead"))
			}}
		}
		addrs := slices.Concat(cluster.Brokers[victim:], cluster.Brokers[:victim])
		return system{healthyDatabase(t), broker{newQueue, connect, addrs, addrs[1:]}, fault{
			silence: func() { require.NoError(t, cluster.Signal(victim, syscall.SIGSTOP)) },
			awaitRecovery: func() {
				testkit.Eventually(t, "the broker is fenced", func() bool {
					metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), admin.Broker((victim+1)%3))
					return err == nil && len(metadata.Brokers) == 2
				})
			},
		}}
	}
}

func natsServers(settings ...nats.Option) func(*testing.T) system {
	return func(t *testing.T) system {
		open := func(urls []string) jetstream.JetStream {
			conn, err := nats.Connect(strings.Join(urls, ","), settings...)
			require.NoError(t, err)
			t.Cleanup(conn.Close)
			js, err := jetstream.New(conn)
			require.NoError(t, err)
			return js
		}
		direct := []string{testkit.NATS.URL()}
		admin := open(direct)
		newQueue := func() string {
			name := testkit.Name()
			for stream, subject := range map[string]string{name: name, name + "_dead": name + "_dead.>"} {
				_, err := admin.CreateStream(t.Context(), jetstream.StreamConfig{Name: stream, Subjects: []string{subject}})
				require.NoError(t, err)
				t.Cleanup(func() { _ = admin.DeleteStream(context.Background(), stream) })
			}
			_, err := admin.CreateConsumer(t.Context(), name, jetstream.ConsumerConfig{Durable: "billing"})
			require.NoError(t, err)
			return name
		}
		connect := func(urls []string) client {
			js := open(urls)
			return client{idemnats.NewPublisher(js).WithLogger(slog.New(slog.DiscardHandler)), func(ctx context.Context, c consumer) error {
				return idemnats.Run(ctx, js, c.queue, "billing", receiver[*idemnats.Delivery](c), workers, idemnats.WithDeadLetterPrefix(c.queue+"_dead"))
			}}
		}
		urls, f := twoURLs(t, direct[0], "")
		return system{healthyDatabase(t), broker{newQueue, connect, urls, direct}, f}
	}
}

// redisCluster freezes the primary that has the streams.
func redisCluster(settings redis.ClusterOptions) func(*testing.T) system {
	return func(t *testing.T) system {
		addrs, f := startRedisCluster(t)
		open := func(addrs []string) *redis.ClusterClient {
			opts := settings
			opts.Addrs = slices.Clone(addrs)
			rdb := redis.NewClusterClient(&opts)
			t.Cleanup(func() { _ = rdb.Close() })
			return rdb
		}
		newQueue := func() string {
			name := "{shop}" + testkit.Name()
			require.NoError(t, open(addrs).XGroupCreateMkStream(t.Context(), name, "billing", "0").Err())
			return name
		}
		connect := func(addrs []string) client {
			rdb := open(addrs)
			return client{idemredis.NewPublisher(rdb).WithWait(1, time.Second), func(ctx context.Context, c consumer) error {
				return idemredis.Run(ctx, rdb, c.queue, "billing", receiver[*idemredis.Delivery](c), workers,
					idemredis.WithOutboxID(), idemredis.WithDeadLetterStream(c.queue+":dead"), idemredis.WithWait(1, time.Second))
			}}
		}
		return system{healthyDatabase(t), broker{newQueue, connect, addrs, addrs[1:]}, f}
	}
}
