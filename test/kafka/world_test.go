//go:build slow

package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

const brokers, total, keys, workers = 3, 5000, 50, 8

// world is a scenario's topic, group and schema. Its records are numbered from 0, and a record's
// number is its value and its id.
type world struct {
	t       *testing.T
	cluster *kafkaserver.Cluster
	admin   *kadm.Client
	name    string // of the topic and the group
	unclean bool
	log     *testkit.Log

	schema, databaseURL string
	pool                *pgxpool.Pool
	runner              idemstore.Runner

	produce func(context.Context, *kgo.Record, func(*kgo.Record, error))
	sent    int
	failing atomic.Bool  // record 0 fails
	byRun   atomic.Int64 // how many records Run has given to the handler
}

func newWorld(t *testing.T, cluster *kafkaserver.Cluster, unclean bool) *world {
	w := &world{t: t, cluster: cluster, name: testkit.Name(), unclean: unclean, log: new(testkit.Log)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.log)
		}
	})
	w.schema, w.databaseURL = testkit.PostgresSchema(t)
	w.pool = w.openPool(workers + 2)
	store := pgstore.New(w.pool, pgstore.WithSchema(w.schema))
	require.NoError(t, store.Migrate(t.Context()))
	w.runner = store.InTx(pgx.TxOptions{})
	_, err := w.pool.Exec(t.Context(), "CREATE TABLE handled (position bigserial, number int NOT NULL)")
	require.NoError(t, err)

	w.admin, w.produce = kadm.NewClient(w.connect(kgo.MetadataMinAge(100*time.Millisecond))), w.connect().Produce
	if unclean { // the third broker keeps the group's commits
		configs := map[string]*string{"unclean.leader.election.enable": new("true"), "min.insync.replicas": new("1")}
		_, err = w.admin.CreateTopic(t.Context(), 1, 2, configs, w.name)
	} else {
		_, err = w.admin.CreateTopic(t.Context(), 6, brokers, nil, w.name)
	}
	require.NoError(t, err)
	return w
}

func (w *world) openPool(size int32) *pgxpool.Pool {
	config, err := pgxpool.ParseConfig(w.databaseURL)
	require.NoError(w.t, err)
	config.MaxConns = size
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(w.t, err)
	w.t.Cleanup(pool.Close)
	return pool
}

func (w *world) connect(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(w.cluster.Brokers...))...)
	require.NoError(w.t, err)
	w.t.Cleanup(client.Close)
	return client
}

// consume starts a member of the group. The test fails if its Run returns an error.
func (w *world) consume() (stop func()) {
	receiver := &idemkafka.Receiver{
		Handle: idemstore.Inbox(w.runner, "billing", func(ctx context.Context, d *idemkafka.Delivery) error {
			w.byRun.Add(1)
			return w.write(ctx, string(d.Record().Value))
		}),
		Group:       idemkafka.ByKey,
		MaxAttempts: 5,
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
		Logger:      w.log.Logger(),
	}
	clientOpts := []kgo.Opt{kgo.SeedBrokers(w.cluster.Brokers...), kgo.ConsumerGroup(w.name), kgo.ConsumeTopics(w.name)}
	result := testkit.Start(w.t, func(ctx context.Context) error {
		assert.NoError(w.t, idemkafka.Run(ctx, clientOpts, receiver, workers, idemkafka.WithIDFrom(idemid.Header("id"))))
		return nil
	})
	return func() { require.NoError(w.t, result()) }
}

func (w *world) write(ctx context.Context, number string) error {
	if number == "0" && w.failing.Load() {
		return idem.Transient(errors.New("a dependency is down"))
	}
	_, err := pgstore.DB(ctx, w.pool).Exec(ctx, "INSERT INTO handled (number) VALUES ($1)", number)
	return err
}

// key gives record 0 a key of its own, so that no other record waits while it fails.
func key(number int) string {
	if number == 0 {
		return "first"
	}
	return fmt.Sprint("key ", number%keys)
}

// sendWhile sends records as long as more returns true, and waits until they are confirmed.
func (w *world) sendWhile(more func() bool) {
	var unconfirmed sync.WaitGroup
	for ; more(); w.sent++ {
		id := []byte(strconv.Itoa(w.sent))
		r := &kgo.Record{Topic: w.name, Key: []byte(key(w.sent)), Value: id, Headers: []kgo.RecordHeader{{Key: "id", Value: id}}}
		unconfirmed.Add(1)
		w.produce(w.t.Context(), r, func(_ *kgo.Record, err error) {
			defer unconfirmed.Done()
			assert.NoError(w.t, err)
		})
	}
	unconfirmed.Wait()
}

func (w *world) send(n int) {
	end := w.sent + n
	w.sendWhile(func() bool { return w.sent < end })
}

// whileRecordsFlow calls fault, with records being sent and handled before, during and after it.
// The pause between two records grows as they run out, so that they outlast a slow fault.
func (w *world) whileRecordsFlow(fault func()) {
	stop := testkit.Start(w.t, func(ctx context.Context) error {
		w.sendWhile(func() bool {
			time.Sleep(time.Minute / time.Duration(max(total-w.sent, 100)))
			return ctx.Err() == nil && w.sent < total
		})
		return nil
	})
	w.awaitProgress()
	fault()
	w.awaitProgress()
	require.NoError(w.t, stop())
	w.t.Logf("%d records were sent until the fault was over", w.sent)
}

// handled returns the records' numbers, in the order of their handling.
func (w *world) handled() []int {
	var numbers []int
	require.NoError(w.t, w.pool.QueryRow(w.t.Context(), "SELECT array_agg(number ORDER BY position) FROM handled").Scan(&numbers))
	return numbers
}

func (w *world) awaitHandled(n int) {
	testkit.Eventually(w.t, fmt.Sprint(n, " records are to be handled"), func() bool { return len(w.handled()) >= n })
}

func (w *world) awaitProgress() { w.awaitHandled(len(w.handled()) + 100) }

// committed returns the sum of the group's offsets, or 0 if the cluster doesn't tell.
func (w *world) committed() (sum int64) {
	commits, _ := w.admin.FetchOffsets(w.t.Context(), w.name)
	commits.Each(func(o kadm.OffsetResponse) { sum += o.At })
	return sum
}

// readLog returns the numbers of the topic's records, once the last record of each key is there.
func (w *world) readLog() (numbers []int) {
	ctx, cancel := context.WithTimeout(w.t.Context(), testkit.Patience)
	defer cancel()
	reader := w.connect(kgo.ConsumeTopics(w.name))
	for last := make(map[int]bool); len(last) < keys; {
		fetches := reader.PollFetches(ctx)
		require.NoError(w.t, fetches.Err())
		for r := range fetches.RecordsAll() {
			number, err := strconv.Atoi(string(r.Value))
			require.NoError(w.t, err)
			if numbers = append(numbers, number); number >= total-keys {
				last[number] = true
			}
		}
	}
	return numbers
}

// check waits until the group has no lag, and compares what was handled with the log.
func (w *world) check() {
	inLog := w.readLog()
	testkit.Eventually(w.t, "the group is to have no lag", func() bool { return w.committed() >= int64(len(inLog)) })
	slices.Sort(inLog)
	inLog = slices.Compact(inLog) // a producer may have repeated a record
	if w.unclean {
		require.Less(w.t, len(inLog), total, "the election has cut nothing")
	} else {
		require.Equal(w.t, total, len(inLog), "records in the log")
	}

	var lost, doubled, overtaken int
	seen, latest := make(map[int]bool), make(map[string]int)
	for _, number := range w.handled() {
		if seen[number] {
			doubled++
		} else if number < latest[key(number)] {
			overtaken++
		}
		seen[number], latest[key(number)] = true, number
	}
	for _, number := range inLog {
		if !seen[number] {
			lost++
		}
	}
	w.t.Logf("%d in the log, %d handled: %d lost, %d doubled, %d out of order", len(inLog), len(seen), lost, doubled, overtaken)
	require.Zero(w.t, lost+doubled+overtaken)
}
