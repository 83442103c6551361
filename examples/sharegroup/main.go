// Command sharegroup is a member of a Kafka share group, on franz-go, with an inbox and an outbox.
// Copy it together with ../internal/billing; docs/own-client.md explains both.
//
//	go run ./examples/sharegroup -broker localhost:9092 -database postgres://…
//
// It needs Kafka 4.2 or later, and the topics orders, orders.dead and billed. Set the group's
// share.auto.offset.reset to earliest, and its share.isolation.level to read_committed.
//
// At a record's third delivery it writes a copy to the topic's end, and accepts the original. A member that is
// killed three times before the copy is written still loses the record. Kafka also drops a record if the
// responses to five fetches are lost, and neither the lag nor the log shows that. Kafka's own dead-letter topic
// doesn't help, since it drops the headers with the id. For payments, use a consumer group.
package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/examples/internal/billing"
)

func main() {
	broker := flag.String("broker", "localhost:9092", "the address of a Kafka broker")
	database := flag.String("database",
		"postgres://postgres:postgres@127.0.0.1:5432/test?target_session_attrs=read-write&connect_timeout=2&pool_ping_timeout=1s&lock_timeout=4s",
		"the URL of a PostgreSQL database, with a lock timeout and the settings of docs/failover.md")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := serve(ctx, *database, kgo.SeedBrokers(*broker), kgo.ShareGroup("billing"), kgo.ConsumeTopics("orders"))
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func serve(ctx context.Context, databaseURL string, opts ...kgo.Opt) error {
	client, err := newClient(opts...)
	if err != nil {
		return err
	}
	defer client.Close() // sends the last acks, and releases the other records
	return billing.Serve(ctx, databaseURL, idemkafka.NewPublisher(client), func(ctx context.Context, handle billing.Handler) error {
		consume(ctx, client, handle)
		return nil
	})
}

// newClient makes a client that fetches only during a poll. A record that it had fetched ahead
// would use up its deliveries while the loop is busy.
func newClient(opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(opts, kgo.ShareMaxRecords(20), kgo.ShareMaxRecordsStrict())...)
}

// consume handles records until ctx ends. It must not poll while a record is unhandled, because a
// poll accepts the records of the one before.
func consume(ctx context.Context, client *kgo.Client, handle billing.Handler) {
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			slog.Warn("a fetch has failed", "error", err)
		}
		var fresh []*kgo.Record
		for r := range fetches.RecordsAll() {
			if r.DeliveryCount() < 3 { // well below the limit
				fresh = append(fresh, r)
			} else if !requeue(ctx, client, r) {
				return
			}
		}
		for _, r := range fresh {
			if !handle(ctx, record(r)) {
				return
			}
			r.Ack(kgo.AckAccept)
		}
	}
}

// requeue replaces a record by a copy, whose deliveries count from the start. It reports false if
// ctx ends first.
func requeue(ctx context.Context, client *kgo.Client, r *kgo.Record) bool {
	return billing.Retry(ctx, record(r), func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second) // also during a stop
		defer cancel()
		err := client.ProduceSync(ctx, &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers}).FirstErr()
		if err == nil {
			r.Ack(kgo.AckAccept)
		}
		return err
	})
}

func record(r *kgo.Record) billing.Record {
	headers := make(map[string]string)
	for _, h := range r.Headers {
		headers[h.Key] = string(h.Value)
	}
	return billing.Record{Topic: r.Topic, Partition: int(r.Partition), Offset: r.Offset, Key: r.Key, Value: r.Value, Headers: headers}
}
