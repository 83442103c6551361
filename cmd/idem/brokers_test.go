package main

import (
	"context"
	"os"
	"strconv"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/internal/testkit"
)

// queues are a queue and its dead-letter queue, with a shell that is set up for their broker.
type queues struct {
	shell
	dead   string
	origin string   // of its dead letters
	to     []string // the flag of a redrive
	// reject adds a dead letter as the broker's adapter does.
	reject func(id, cause, body string)
	// count returns the messages in the queue itself.
	count func() int
	// exists reports whether the broker has a queue of that name.
	exists func(name string) bool
}

func brokerShell(url string) shell { return shell{env: []string{"IDEM_BROKER=" + url}} }

func letterHeaders(id, origin, cause string) map[string]string {
	return map[string]string{"idem-id": id, "idem-origin": origin, "idem-error": cause, "idem-deliveries": "5"}
}

func eachBroker(t *testing.T, test func(*testing.T, *queues)) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) *queues{
		"rabbitmq": newRabbitMQ, "jetstream": newJetStream, "sqs": newSQS, "redis": newRedisStreams,
		"kafka": newKafka,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, open(t))
		})
	}
}

func dialRabbitMQ(t *testing.T) (*amqp.Connection, *amqp.Channel) {
	conn, err := amqp.Dial(testkit.RabbitMQ.URL())
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	channel, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, channel.Confirm(false))
	return conn, channel
}

func publishConfirmed(t *testing.T, channel *amqp.Channel, queue string, msg amqp.Publishing) {
	confirmation, err := channel.PublishWithDeferredConfirm("", queue, false, false, msg)
	require.NoError(t, err)
	require.True(t, confirmation.Wait())
}

func newRabbitMQ(t *testing.T) *queues {
	conn, channel := dialRabbitMQ(t)
	name := testkit.Name()
	require.NoError(t, idemamqp.DeclareQueue(conn, name))
	t.Cleanup(func() {
		_, _ = channel.QueueDelete(name, false, false, false)
		_, _ = channel.QueueDelete(name+".dead", false, false, false)
	})
	inspect := func(name string) (amqp.Queue, error) {
		channel, err := conn.Channel()
		require.NoError(t, err)
		defer channel.Close()
		return channel.QueueDeclarePassive(name, true, false, false, false, nil)
	}
	return &queues{
		shell: brokerShell(testkit.RabbitMQ.URL()), dead: name + ".dead", origin: name, to: []string{"--to", name},
		reject: func(id, cause, body string) {
			headers := amqp.Table{"idem-origin": name, "idem-error": cause}
			publishConfirmed(t, channel, name+".dead", amqp.Publishing{MessageId: id, Headers: headers, Body: []byte(body)})
		},
		count: func() int {
			state, _ := inspect(name)
			return state.Messages
		},
		exists: func(name string) bool {
			_, err := inspect(name)
			return err == nil
		},
	}
}

func newKafka(t *testing.T) *queues {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders", "orders.dead"), kfake.AllowAutoTopicCreation())
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ProducerLinger(0))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	admin, offset := kadm.NewClient(client), 16
	return &queues{
		shell: brokerShell("kafka://" + cluster.ListenAddrs()[0]), dead: "orders.dead", origin: "orders",
		reject: func(id, cause, body string) {
			record := &kgo.Record{Topic: "orders.dead", Value: []byte(body)}
			offset++
			for name, value := range letterHeaders(id, "orders/0@"+strconv.Itoa(offset), cause) {
				record.Headers = append(record.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
			}
			require.NoError(t, client.ProduceSync(t.Context(), record).FirstErr())
		},
		count: func() int {
			ends, _ := admin.ListEndOffsets(t.Context(), "orders")
			return int(ends["orders"][0].Offset)
		},
		exists: func(name string) bool {
			topics, err := admin.ListTopics(t.Context())
			require.NoError(t, err)
			return topics.Has(name)
		},
	}
}

func newJetStream(t *testing.T) *queues {
	url := testkit.NATS.URL()
	conn, err := nats.Connect(url, nats.Timeout(testkit.Patience))
	testkit.NATS.Require(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(testkit.Patience))
	require.NoError(t, err)
	create := func(name string) jetstream.Stream {
		stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}})
		require.NoError(t, err)
		t.Cleanup(func() { _ = js.DeleteStream(context.Background(), name) })
		return stream
	}
	name, dead := testkit.Name(), testkit.Name()
	stream, _ := create(name), create(dead)
	_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	require.NoError(t, err)
	return &queues{
		shell: brokerShell(url), dead: dead, origin: name,
		reject: func(id, cause, body string) {
			header := nats.Header{"idem-msg-id": {id}, "idem-origin": {name + "/billing@17"}, "idem-error": {cause}}
			_, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: dead + "." + name + ".new", Header: header, Data: []byte(body)})
			require.NoError(t, err)
		},
		count: func() int {
			if info, err := stream.Info(t.Context()); err == nil {
				return int(info.State.Msgs)
			}
			return -1
		},
		exists: func(name string) bool {
			_, err := js.StreamNameBySubject(t.Context(), name+".>")
			return err == nil
		},
	}
}

func newSQS(t *testing.T) *queues {
	endpoint := os.Getenv("IDEM_SQS_URL")
	if endpoint == "" {
		t.Skip("needs moto: scripts/servers start moto")
	}
	client := sqs.New(sqs.Options{
		Region: "eu-west-1", BaseEndpoint: &endpoint,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "made-up", SecretAccessKey: "made-up"}, nil
		}),
	})
	create := func(name string) *string {
		created, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name})
		require.NoError(t, err)
		t.Cleanup(func() {
			_, _ = client.DeleteQueue(context.Background(), &sqs.DeleteQueueInput{QueueUrl: created.QueueUrl})
		})
		return created.QueueUrl
	}
	name := testkit.Name()
	url, deadURL := create(name), create(name+"-dead")
	return &queues{
		shell: brokerShell("sqs://eu-west-1?endpoint=" + endpoint), dead: name + "-dead", origin: name, to: []string{"--to", *url},
		reject: func(id, cause, body string) {
			attributes := map[string]types.MessageAttributeValue{}
			for name, value := range letterHeaders(id, name+"/"+id, cause) {
				attributes[name] = types.MessageAttributeValue{DataType: new("String"), StringValue: &value}
			}
			_, err := client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: deadURL, MessageBody: &body, MessageAttributes: attributes})
			require.NoError(t, err)
		},
		count: func() int {
			const visible = types.QueueAttributeNameApproximateNumberOfMessages
			found, err := client.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{QueueUrl: url, AttributeNames: []types.QueueAttributeName{visible}})
			if err != nil {
				return -1
			}
			n, _ := strconv.Atoi(found.Attributes[string(visible)])
			return n
		},
		exists: func(name string) bool {
			_, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: &name})
			return err == nil
		},
	}
}

func dialRedis(t *testing.T) *redis.Client {
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	options.ReadTimeout = testkit.Patience
	client := redis.NewClient(options)
	t.Cleanup(func() { _ = client.Close() })
	testkit.Redis.Require(t, client.Ping(t.Context()).Err())
	return client
}

func newRedisStreams(t *testing.T) *queues {
	client, name := dialRedis(t), testkit.Name()
	for _, stream := range []string{name, name + ":dead"} {
		require.NoError(t, client.XGroupCreateMkStream(t.Context(), stream, "billing", "0").Err())
		t.Cleanup(func() { client.Del(context.Background(), stream) })
	}
	return &queues{
		shell: brokerShell(testkit.Redis.URL()), dead: name + ":dead", origin: name, to: []string{"--to", name},
		reject: func(id, cause, body string) {
			fields := letterHeaders(id, name+"/billing@17-0", cause)
			fields[idemredis.BodyField] = body
			require.NoError(t, client.XAdd(t.Context(), &redis.XAddArgs{Stream: name + ":dead", Values: fields}).Err())
		},
		count:  func() int { return int(client.XLen(t.Context(), name).Val()) },
		exists: func(name string) bool { return client.Exists(t.Context(), name).Val() > 0 },
	}
}
