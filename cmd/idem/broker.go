package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/adapters/idemsqs"
	"github.com/idem-go/idem/idemdlq"
)

// route names a dead-letter queue, and says how its letters are redriven.
type route struct {
	from, to        string
	redrive, copy   bool
	noDeliveryLimit bool
}

// opener connects to a broker, and returns its dead letters and a function that disconnects.
type opener func(context.Context, *address, route) (_ deadLetters, disconnect func(), _ error)

// broker is one of the five brokers.
type broker struct {
	name   string
	open   opener
	target targetRule
}

// targetRule says whether a redrive takes --to.
type targetRule int

const (
	targetRequired targetRule = iota
	targetOptional
	targetRefused
)

var (
	rabbitMQ     = &broker{"RabbitMQ", openRabbitMQ, targetRequired}
	kafka        = &broker{"Kafka", openKafka, targetOptional}
	redisStreams = &broker{"Redis", openRedisStreams, targetRequired}
	jetStream    = &broker{"JetStream", openJetStream, targetRefused}
	sqsQueues    = &broker{"SQS", openSQS, targetRequired}

	brokers = map[string]*broker{
		"amqp": rabbitMQ, "amqps": rabbitMQ,
		"redis": redisStreams, "rediss": redisStreams, "unix": redisStreams,
		"nats": jetStream, "tls": jetStream, "ws": jetStream, "wss": jetStream,
		"kafka": kafka, "sqs": sqsQueues,
	}
)

func (a *app) brokerAddress() (*broker, *address, error) {
	addr, err := addressFrom("--broker", a.broker, brokerVariable)
	if err != nil {
		return nil, nil, err
	}
	b, ok := brokers[addr.scheme]
	if !ok {
		return nil, nil, exitErrorf(exitUsage, "the broker's scheme is %q, but must be amqp, amqps, kafka, nats, sqs, redis or rediss", addr.scheme)
	}
	return b, addr, nil
}

// isLog reports whether each consumer group gets all messages. The other brokers show a message only by delivering it.
func (b *broker) isLog() bool { return b != rabbitMQ && b != sqsQueues }

// checkRoute refuses the flags that are for another broker.
func (b *broker) checkRoute(r route) error {
	switch {
	case r.copy && b != kafka:
		return exitErrorf(exitUsage, "--copy is for Kafka, but the broker is %s", b.name)
	case r.noDeliveryLimit && b != rabbitMQ:
		return exitErrorf(exitUsage, "--assume-no-delivery-limit is for RabbitMQ, but the broker is %s", b.name)
	case r.to != "" && b.target == targetRefused:
		return exitErrorf(exitUsage, "%s takes no --to: each message returns to its origin", b.name)
	case r.to == "" && b.target == targetRequired && r.redrive:
		return exitErrorf(exitUsage, "%s needs --to, the queue in which the messages run again", b.name)
	case r.from == "" || r.from == r.to:
		return exitErrorf(exitUsage, "the dead-letter queue is %q, but must have a name, and another than --to", r.from)
	}
	return nil
}

func openRabbitMQ(_ context.Context, addr *address, r route) (deadLetters, func(), error) {
	// The client ignores its parameters for TLS under amqp://, and also when it is given a config.
	for theirs, ours := range map[string]string{"cacertfile": "tls_ca", "certfile": "tls_cert", "keyfile": "tls_key"} {
		if addr.params.Has(theirs) {
			addr.params.Set(ours, addr.take(theirs))
		}
	}
	serverName := addr.take("server_name_indication")
	if serverName != "" {
		addr.scheme = "amqps"
	}
	switch mechanism := addr.take("sasl"); mechanism {
	case "":
	case "plain", "external":
		addr.params.Set("auth_mechanism", mechanism)
	default:
		return nil, nil, exitErrorf(exitUsage, "the parameter sasl is %q, but must be plain or external", mechanism)
	}
	tlsConfig, err := addr.takeTLS()
	if err := cmp.Or(err, addr.checkParams("heartbeat", "connection_timeout", "channel_max", "auth_mechanism"), addr.checkOneHost()); err != nil {
		return nil, nil, err
	}
	server := url.URL{Scheme: "amqp", User: addr.userinfo(), Host: addr.hosts[0], RawQuery: addr.query()}
	if tlsConfig != nil {
		server.Scheme, tlsConfig.ServerName = "amqps", serverName
	}
	if _, err := amqp.ParseURI(server.String()); err != nil {
		return nil, nil, exitError{err, exitUsage}
	}
	dial := func() (*amqp.Connection, error) {
		conn, err := amqp.DialConfig(server.String(), amqp.Config{
			Vhost: cmp.Or(addr.path, "/"), TLSClientConfig: tlsConfig.Clone(), Dial: amqp.DefaultDial(connectTimeout),
		})
		return conn, connectError(addr, err)
	}
	var opts []idemamqp.DeadLettersOption
	if r.noDeliveryLimit {
		opts = append(opts, idemamqp.AssumeNoDeliveryLimit())
	}
	return idemamqp.NewDeadLetters(dial, r.from, r.to, opts...), func() {}, nil
}

func openKafka(ctx context.Context, addr *address, r route) (deadLetters, func(), error) {
	tlsConfig, err := addr.takeTLS()
	mechanism := addr.take("sasl")
	if err := cmp.Or(err, addr.checkParams(), addr.checkNoPath()); err != nil {
		return nil, nil, err
	}
	opts := []kgo.Opt{
		kgo.SeedBrokers(addr.hostPorts("9092")...), kgo.ClientID("idem"),
		kgo.ProducerBatchCompression(kgo.NoCompression()), // the topic's readers may not know the default, snappy
	}
	if tlsConfig != nil {
		opts = append(opts, kgo.DialTLSConfig(tlsConfig))
	}
	switch {
	case mechanism == "plain":
		opts = append(opts, kgo.SASL(plain.Auth{User: addr.user, Pass: addr.password}.AsMechanism()))
	case mechanism == "scram-sha-256":
		opts = append(opts, kgo.SASL(scram.Auth{User: addr.user, Pass: addr.password}.AsSha256Mechanism()))
	case mechanism == "scram-sha-512":
		opts = append(opts, kgo.SASL(scram.Auth{User: addr.user, Pass: addr.password}.AsSha512Mechanism()))
	case mechanism != "" || addr.user != "":
		return nil, nil, exitErrorf(exitUsage, "the parameter sasl is %q, but for a user must be plain, scram-sha-256 or scram-sha-512", mechanism)
	}
	client, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, nil, err
	}
	if err = ping(ctx, addr, client.Ping); err == nil && r.to != "" {
		err = checkTopic(ctx, client, r.to)
	}
	if err != nil {
		client.Close()
		return nil, nil, err
	}
	return kafkaLetters{idemkafka.NewDeadLetters(client, r.from, r.to), client, r.copy}, client.Close, nil
}

// checkTopic finds a mistyped target, which a redrive would notice only at its first dead letter.
func checkTopic(ctx context.Context, client *kgo.Client, topic string) error {
	topics, err := kadm.NewClient(client).ListTopics(ctx, topic)
	if err := cmp.Or(err, topics.Error()); err != nil {
		return fmt.Errorf("looking up the topic %q: %w", topic, err)
	}
	return nil
}

// kafkaLetters is a dead-letter topic.
type kafkaLetters struct {
	*idemkafka.DeadLetters
	client *kgo.Client
	copy   bool // a redrive deletes nothing
}

func (k kafkaLetters) Redrive(ctx context.Context, filter idemdlq.Filter, progress func(idemdlq.Letter)) (int, error) {
	if k.copy {
		return k.Copy(ctx, filter, progress)
	}
	return k.DeadLetters.Redrive(ctx, filter, progress)
}

// cleanupPolicy returns "" if it can't tell, as without the permission DescribeConfigs.
func (k kafkaLetters) cleanupPolicy(ctx context.Context, topic string) string {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	topics, err := kadm.NewClient(k.client).DescribeTopicConfigs(ctx, topic)
	if err != nil || len(topics) != 1 {
		return ""
	}
	for _, c := range topics[0].Configs {
		if c.Key == "cleanup.policy" {
			return c.MaybeValue()
		}
	}
	return ""
}

// checkDeletable accepts the policy "compact,delete", as Kafka does.
func (k kafkaLetters) checkDeletable(ctx context.Context, topic string) error {
	if k.cleanupPolicy(ctx, topic) == "compact" {
		return fmt.Errorf("%q is compacted, so Kafka refuses to delete its records; give it a long retention.ms, and then cleanup.policy=delete", topic)
	}
	return nil
}

func openJetStream(ctx context.Context, addr *address, r route) (deadLetters, func(), error) {
	tlsConfig, err := addr.takeTLS()
	creds, domain := addr.take("creds"), addr.take("domain")
	if err := cmp.Or(err, addr.checkParams(), addr.checkNoPath()); err != nil {
		return nil, nil, err
	}
	opts := []nats.Option{nats.Name("idem"), nats.Timeout(connectTimeout)}
	if tlsConfig != nil {
		opts = append(opts, nats.Secure(tlsConfig))
	}
	if creds != "" {
		opts = append(opts, nats.UserCredentials(creds))
	}
	var servers []string
	for _, one := range append([]*address{addr}, addr.others...) {
		for _, host := range one.hosts {
			server := url.URL{Scheme: one.scheme, User: one.userinfo(), Host: host}
			servers = append(servers, strings.ReplaceAll(server.String(), ",", "%2C"))
		}
	}
	conn, err := interruptible(ctx, func() (*nats.Conn, error) { return nats.Connect(strings.Join(servers, ","), opts...) })
	if err != nil {
		return nil, nil, connectError(addr, err)
	}
	var js jetstream.JetStream
	if domain == "" {
		js, err = jetstream.New(conn)
	} else {
		js, err = jetstream.NewWithDomain(conn, domain)
	}
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	return jetStreamLetters{idemnats.NewDeadLetters(js, r.from), js, r.from + ".>"}, conn.Close, nil
}

// jetStreamLetters are the dead letters under a prefix.
type jetStreamLetters struct {
	*idemnats.DeadLetters
	js       jetstream.JetStream
	subjects string
}

// doubtPrefix names the stream that was read, unless the prefix is exactly that stream's. A wrong prefix
// that overlaps any stream looks like an empty queue.
func (j jetStreamLetters) doubtPrefix(ctx context.Context) string {
	var stream jetstream.Stream
	name, err := j.js.StreamNameBySubject(ctx, j.subjects)
	if err == nil {
		stream, err = j.js.Stream(ctx, name)
	}
	if err != nil {
		return fmt.Sprintf("the stream that was read can't be looked up again: %v", err)
	}
	if stored := stream.CachedInfo().Config.Subjects; !slices.Contains(stored, j.subjects) {
		return fmt.Sprintf("only the stream %q was read, which stores %q", name, stored)
	}
	return ""
}

func openSQS(ctx context.Context, addr *address, r route) (deadLetters, func(), error) {
	endpoint, region := addr.take("endpoint"), addr.hosts[0]
	if err := cmp.Or(addr.checkParams(), addr.checkOneHost(), addr.checkNoPath()); err != nil {
		return nil, nil, err
	}
	if addr.user != "" || strings.ContainsAny(region, ".:") {
		return nil, nil, exitErrorf(exitUsage, "the URL must have a region alone, as in sqs://eu-west-1; see idem help urls")
	}
	settings, err := config.LoadDefaultConfig(ctx, config.WithRegion(region))
	if err != nil {
		return nil, nil, fmt.Errorf("reading the AWS configuration: %w", err)
	}
	client := sqs.NewFromConfig(settings, func(o *sqs.Options) {
		if endpoint != "" {
			o.BaseEndpoint = &endpoint
		}
	})
	from, err := queueURL(ctx, client, r.from)
	if err != nil {
		return nil, nil, err
	}
	to, err := queueURL(ctx, client, r.to)
	if err != nil {
		return nil, nil, err
	}
	return idemsqs.NewDeadLetters(client, from, to), func() {}, nil
}

// queueURL looks up a queue that is given by its name.
func queueURL(ctx context.Context, client *sqs.Client, queue string) (string, error) {
	if queue == "" || strings.Contains(queue, "://") {
		return queue, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*connectTimeout) // the credentials may take requests too
	defer cancel()
	found, err := client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: &queue})
	if err != nil {
		return "", fmt.Errorf("looking up the queue %q: %w", queue, err)
	}
	return aws.ToString(found.QueueUrl), nil
}

func openRedisStreams(ctx context.Context, addr *address, r route) (deadLetters, func(), error) {
	client, err := connectRedisBroker(ctx, addr, r.from, cmp.Or(r.to, r.from))
	if err != nil {
		return nil, nil, err
	}
	return idemredis.NewDeadLetters(client, r.from, r.to), func() { _ = client.Close() }, nil
}
