// Package celery tests idem against a real Celery worker.
package celery

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

func brokerURL() string {
	return cmp.Or(os.Getenv("IDEM_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/")
}

func dial() (*amqp.Connection, error) { return amqp.Dial(brokerURL()) }

func asCeleryTask(_ context.Context, m idemoutbox.Message, out *idemamqp.Publishing) error {
	out.Headers["id"], out.CorrelationId, out.ContentEncoding = m.ID, m.ID, "utf-8"
	return nil
}

func TestCeleryRunsTasksFromTheOutboxAndItsDuplicatesAreSkipped(t *testing.T) {
	program := os.Getenv("IDEM_CELERY")
	if program == "" {
		t.Skip("IDEM_CELERY is not set; make test-servers sets it")
	}
	const tasks = 5
	tasksQueue, sumsQueue := newQueue(t), newQueue(t)
	startWorker(t, program, tasksQueue, sumsQueue)
	outbox := enqueueTasks(t, tasksQueue, tasks)
	publisher := idemamqp.NewPublisher(dial, "").WithHook(asCeleryTask)
	defer publisher.Close()

	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	var sums []string
	var settled atomic.Int32
	receiver := &idemamqp.Receiver{
		Guard: guard,
		Handle: func(_ context.Context, d *idemamqp.Delivery) error {
			var body [1]json.RawMessage
			err := json.Unmarshal(d.Msg().Body, &body)
			sums = append(sums, string(body[0]))
			return err
		},
		Observe: func(_ context.Context, e idem.Event) {
			if (e.Result == idem.Handled || e.Result == idem.Skipped) && settled.Add(1) == 2*tasks {
				stop()
			}
		},
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return (&idemoutbox.Relay{Store: outbox, Publisher: publisher}).Run(ctx) })
	group.Go(func() error {
		return idemamqp.Run(ctx, dial, sumsQueue, receiver, 1, idemamqp.WithIDFrom(idemid.Celery))
	})
	require.NoError(t, group.Wait())
	assert.ElementsMatch(t, []string{"[100]", "[101]", "[102]", "[103]", "[104]"}, sums)
	assert.EqualValues(t, 2*tasks, settled.Load())
}

func uniqueName() string { return "celery_" + strings.ToLower(rand.Text()) }

func newQueue(t *testing.T) string {
	conn, err := dial()
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue, err := ch.QueueDeclare(uniqueName(), true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = ch.QueueDelete(queue.Name, false, false, false)
		_ = ch.ExchangeDelete(queue.Name, false, false) // Celery declares one for each queue
	})
	return queue.Name
}

func startWorker(t *testing.T, program, tasksQueue, sumsQueue string) {
	worker := exec.CommandContext(t.Context(), program, "--app", "tasks", "worker", "--queues", tasksQueue,
		"--pool", "solo", "--without-gossip", "--without-mingle", "--without-heartbeat")
	worker.Dir, worker.Stdout, worker.Stderr = "testdata", t.Output(), t.Output()
	worker.Env = []string{"BROKER_URL=" + brokerURL(), "SUMS_QUEUE=" + sumsQueue, "PYTHONDONTWRITEBYTECODE=1"}
	require.NoError(t, worker.Start())
	t.Cleanup(func() { _ = worker.Wait() }) // the end of the test kills it
}

func enqueueTasks(t *testing.T, queue string, n int) *pgstore.Outbox {
	ctx, schema := t.Context(), uniqueName()
	pool, err := pgxpool.New(ctx, cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable"))
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		pool.Close()
	})
	outbox := pgstore.New(pool, pgstore.WithSchema(schema)).Outbox("tasks")
	require.NoError(t, outbox.Migrate(ctx))
	for i := range n {
		task := idemoutbox.Message{
			Topic:   queue,
			Headers: map[string]string{"task": "tasks.add", "content-type": "application/json"},
			Body:    fmt.Appendf(nil, "[[100, %d], {}, {}]", i), // args, kwargs and workflow
		}
		require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return outbox.Enqueue(ctx, tx, task) }))
	}
	return outbox
}
