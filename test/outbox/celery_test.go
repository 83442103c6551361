package outbox

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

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
	tasksQueue, sumsQueue := newCeleryQueue(t), newCeleryQueue(t)
	startCeleryWorker(t, program, tasksQueue, sumsQueue)
	outbox := enqueueTasks(t, tasksQueue, tasks)
	publisher := idemamqp.NewPublisher(dial, "").WithHook(asCeleryTask)
	t.Cleanup(func() { _ = publisher.Close() })

	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	var sums, settled testkit.List
	receiver := &idemamqp.Receiver{
		Guard: guard,
		Handle: func(_ context.Context, d *idemamqp.Delivery) error {
			var body [1]json.RawMessage
			err := json.Unmarshal(d.Msg().Body, &body)
			sums.Add(string(body[0]))
			return err
		},
		Observe: func(_ context.Context, e idem.Event) {
			if e.Result == idem.Handled || e.Result == idem.Skipped {
				settled.Add(e.ID)
			}
		},
	}
	background(t, (&idemoutbox.Relay{Store: outbox, Publisher: publisher}).Run)
	background(t, func(ctx context.Context) error {
		return idemamqp.Run(ctx, dial, sumsQueue, receiver, 1, idemamqp.WithIDFrom(idemid.Celery))
	})
	testkit.Eventually(t, "each sum and its duplicate", func() bool { return len(sums.Items()) >= tasks && len(settled.Items()) >= 2*tasks })
	assert.ElementsMatch(t, []string{"[100]", "[101]", "[102]", "[103]", "[104]"}, sums.Items())
}

func newCeleryQueue(t *testing.T) string {
	conn, err := dial()
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue, err := ch.QueueDeclare(testkit.Name(), true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = ch.QueueDelete(queue.Name, false, false, false)
		_ = ch.ExchangeDelete(queue.Name, false, false) // Celery declares one for each queue
	})
	return queue.Name
}

func startCeleryWorker(t *testing.T, program, tasksQueue, sumsQueue string) {
	worker := exec.CommandContext(t.Context(), program, "--app", "tasks", "worker", "--queues", tasksQueue,
		"--pool", "solo", "--without-gossip", "--without-mingle", "--without-heartbeat")
	worker.Dir, worker.Stdout, worker.Stderr = "testdata/celery", t.Output(), t.Output()
	worker.Env = []string{"BROKER_URL=" + amqpURL, "SUMS_QUEUE=" + sumsQueue, "PYTHONDONTWRITEBYTECODE=1"}
	require.NoError(t, worker.Start())
	t.Cleanup(func() { _ = worker.Wait() }) // the end of the test kills it
}

func enqueueTasks(t *testing.T, queue string, n int) *pgstore.Outbox {
	ctx := t.Context()
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(ctx, dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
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
