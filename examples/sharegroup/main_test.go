package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

func TestAHandlerThatOutlastsTheLockRunsOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1, time.Second)
	tx, err := w.db.Begin(t.Context()) // the handler waits for this row
	require.NoError(t, err)
	defer tx.Rollback(context.Background())
	_, err = tx.Exec(t.Context(), "INSERT INTO accounts VALUES ('account 0', 0)")
	require.NoError(t, err)
	w.produce(0)
	var first, second atomic.Bool
	w.start(kgo.WithHooks(onPoll(func() { first.Store(true) })))
	w.start(kgo.WithHooks(onPoll(func() { second.Store(true) })))
	testkit.Eventually(t, "both members are to have the order", func() bool { return first.Load() && second.Load() })
	require.NoError(t, tx.Rollback(t.Context()))
	w.check(1)
}

// Each stop costs the order a delivery, and Kafka allows five.
func TestStopsDuringAnOutageLoseNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1, 30*time.Second)
	w.produce(0)
	for range 7 {
		proxy, databaseURL := testproxy.ForURL(t, w.databaseURL)
		polled := make(chan struct{})
		hook := onPoll(sync.OnceFunc(func() { proxy.Refuse(); close(polled) }))
		stop := testkit.Start(t, func(ctx context.Context) error {
			context.AfterFunc(ctx, proxy.Restore) // so that the relay's drain doesn't time out
			return serve(ctx, databaseURL, append(clientOpts(t, w.name), kgo.WithHooks(hook))...)
		})
		testkit.Receive(t, "the order is to come", polled)
		require.NoError(t, stop())
	}
	require.Zero(t, w.number("SELECT count(*) FROM accounts"))
	w.start()
	w.check(1)
}

func TestKills(t *testing.T) {
	testkit.Slow(t)
	const nameVariable, databaseVariable = "SHAREGROUP_NAME", "SHAREGROUP_DATABASE"
	if name := os.Getenv(nameVariable); name != "" { // this process is the service
		t.Fatal(serve(t.Context(), os.Getenv(databaseVariable), clientOpts(t, name)...))
	}
	const orders, kills = 2000, 5
	w := newWorld(t, 3, 30*time.Second)
	var numbers []int
	for i := range orders {
		if numbers = append(numbers, i); i%10 == 0 {
			numbers = append(numbers, i)
		}
	}
	w.produce(numbers...)
	proxy, databaseURL := testproxy.ForURL(t, w.databaseURL)
	proxy.SetLatency(time.Millisecond) // so that orders are left for each kill
	billed := func() int { return w.number("SELECT count(*) FROM accounts") }
	for range kills {
		target := billed() + 210
		kill := testkit.Start(t, func(ctx context.Context) error {
			cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestKills$", "-test.timeout=5m")
			cmd.Env = append(os.Environ(), nameVariable+"="+w.name, databaseVariable+"="+databaseURL)
			cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
			return cmd.Run()
		})
		testkit.Eventually(t, "orders are to be billed", func() bool { return billed() >= target })
		require.ErrorContains(t, kill(), "killed")
	}
	require.Less(t, billed(), orders, "the last kill came too late")
	w.start()
	w.check(orders)
}

// world is a topic and a share group of one name, and a schema.
type world struct {
	t           *testing.T
	name        string
	client      *kgo.Client
	admin       *kadm.Client
	db          *pgxpool.Pool
	databaseURL string
}

func newWorld(t *testing.T, partitions int32, lock time.Duration) *world {
	shared := kafkaserver.Shared(t)
	if shared.Version == kafkaserver.Kafka39 {
		t.Skip("Kafka 3.9 has no share groups")
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(shared.Brokers...))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	w := &world{t: t, name: testkit.Name(), client: client, admin: kadm.NewClient(client)}
	_, err = w.admin.CreateTopic(t.Context(), partitions, 1, nil, w.name)
	require.NoError(t, err)
	if _, err := w.admin.CreateTopic(t.Context(), 1, 1, nil, "billed"); err != nil {
		require.ErrorIs(t, err, kerr.TopicAlreadyExists)
	}
	configure := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: w.name,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "share.auto.offset.reset", Value: new("earliest")},
			{Name: "share.isolation.level", Value: new("read_committed")},
			{Name: "share.record.lock.duration.ms", Value: new(fmt.Sprint(lock.Milliseconds()))},
		},
	}}}
	configured, err := configure.RequestWith(t.Context(), client)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(configured.Resources[0].ErrorCode))

	_, w.databaseURL = testkit.PostgresSchema(t)
	w.db, err = pgxpool.New(t.Context(), w.databaseURL)
	require.NoError(t, err)
	t.Cleanup(w.db.Close)
	_, err = w.db.Exec(t.Context(), "CREATE TABLE accounts (name text PRIMARY KEY, owed bigint NOT NULL)")
	require.NoError(t, err)
	return w
}

func clientOpts(t *testing.T, name string) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers(kafkaserver.Shared(t).Brokers...), kgo.ShareGroup(name), kgo.ConsumeTopics(name)}
}

// onPoll is a client's hook. It runs for each record, before the loop gets it.
type onPoll func()

func (f onPoll) OnFetchRecordUnbuffered(_ *kgo.Record, polled bool) {
	if polled {
		f()
	}
}

func (w *world) start(opts ...kgo.Opt) {
	opts = append(opts, clientOpts(w.t, w.name)...)
	testkit.Start(w.t, func(ctx context.Context) error { return serve(ctx, w.databaseURL, opts...) })
}

// produce sends an order for each number. It debits the account of that number by one cent.
func (w *world) produce(numbers ...int) {
	var records []*kgo.Record
	for _, n := range numbers {
		records = append(records, &kgo.Record{
			Topic:   w.name,
			Key:     fmt.Append(nil, n),
			Value:   fmt.Appendf(nil, `{"account": "account %d", "cents": 1}`, n),
			Headers: []kgo.RecordHeader{{Key: "id", Value: fmt.Append(nil, n)}},
		})
	}
	require.NoError(w.t, w.client.ProduceSync(w.t.Context(), records...).FirstErr())
}

func (w *world) number(query string) (n int) {
	require.NoError(w.t, w.db.QueryRow(w.t.Context(), query).Scan(&n))
	return n
}

// check waits until the group has finished the topic, and counts the debits.
func (w *world) check(orders int) {
	for billed := 0; billed < orders; {
		before := billed
		testkit.Eventually(w.t, fmt.Sprint(orders-before, " more orders are to be billed"), func() bool {
			billed = w.number("SELECT count(*) FROM accounts")
			return billed > before
		})
	}
	testkit.Eventually(w.t, "the group is to have no lag", func() bool {
		groups, err := w.admin.DescribeShareGroupOffsets(w.t.Context(), w.name)
		require.NoError(w.t, err)
		partitions := groups[w.name].Offsets[w.name]
		for _, p := range partitions {
			if p.Lag != 0 {
				return false
			}
		}
		return len(partitions) > 0
	})
	require.Equal(w.t, orders, w.number("SELECT sum(owed) FROM accounts"), "doubled")
}
