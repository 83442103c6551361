//go:build go1.25

package idemsqs

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

var (
	errHandler = errors.New("the handler failed")
	errNetwork = errors.New("the network failed")
)

// TestMain runs more tests at once than there are processors, since they wait for long polls.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	m.Run()
}

// queue is a queue with one for dead letters.
type queue struct {
	testing.TB
	*fakeQueue
	sqs     *fake
	url     string
	dead    *fakeQueue
	workers int
	log     testkit.Log // the lines at Warn and above
}

const deadURL = "https://sqs.example/1/dead"

// newQueue makes a queue. The name of a FIFO queue ends with ".fifo".
func newQueue(t testing.TB, name string) *queue {
	f := newFake()
	q := &queue{TB: t, workers: 4, sqs: f, url: "https://sqs.example/1/" + name, fakeQueue: &fakeQueue{dead: "dead"}, dead: &fakeQueue{}}
	f.queues[name], f.queues["dead"], f.queues["dead.fifo"] = q.fakeQueue, q.dead, q.dead
	return q
}

func testConfig(endpoint string) aws.Config {
	return aws.Config{
		BaseEndpoint: &endpoint, Region: "eu-central-1",
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
		}),
	}
}

func (q *queue) config() aws.Config {
	config := testConfig("https://sqs.example")
	config.HTTPClient = q.sqs
	config.Retryer = func() aws.Retryer { return aws.NopRetryer{} } // so that a test sees each failure
	return config
}

func (q *queue) client() *sqs.Client { return sqs.NewFromConfig(q.config()) }

func (q *queue) source(opts ...Option) *source {
	q.Helper()
	s, err := newSource(q.url, opts)
	require.NoError(q, err)
	s.connect(q.client(), &Receiver{Logger: q.log.LoggerAt(slog.LevelWarn)})
	return s
}

func (q *queue) next(s *source) *Delivery {
	q.Helper()
	ctx, cancel := context.WithTimeout(q.Context(), time.Hour)
	defer cancel()
	d, err := newFetcher(ctx, s, new(Receiver), 1).next(ctx)
	require.NoError(q, err)
	return d
}

func (q *queue) publishGroup(group string, bodies ...string) {
	q.Helper()
	for _, body := range bodies {
		q.send(&sqs.SendMessageInput{MessageBody: &body, MessageGroupId: &group})
	}
}

func (q *queue) publish(bodies ...string) {
	q.Helper()
	for _, body := range bodies {
		q.send(&sqs.SendMessageInput{MessageBody: &body})
	}
}

func (q *queue) send(in *sqs.SendMessageInput) {
	q.Helper()
	in.QueueUrl = &q.url
	_, err := q.client().SendMessage(q.Context(), in)
	require.NoError(q, err)
}

// deliveries returns how often SQS has delivered the messages of the queue.
func (q *queue) deliveries() (n int) {
	q.sqs.mu.Lock()
	defer q.sqs.mu.Unlock()
	for _, m := range q.messages {
		n += m.received
	}
	return n
}

// run runs r until stop, which returns what Run returns.
func (q *queue) run(r *Receiver, opts ...Option) (stop func() error) {
	r.Logger = q.log.LoggerAt(slog.LevelWarn)
	return testkit.Start(q, func(ctx context.Context) error { return Run(ctx, q.client(), q.url, r, q.workers, opts...) })
}

// inBubble runs a test in which time passes as soon as all wait for it.
func inBubble(t *testing.T, name string, test func(t *testing.T, q *queue)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, newQueue(t, name)) })
}

func body(d *Delivery) string { return aws.ToString(d.Msg().Body) }

// runFor runs r for some time.
func (q *queue) runFor(d time.Duration, r *Receiver, opts ...Option) {
	q.Helper()
	stop := q.run(r, opts...)
	time.Sleep(d)
	require.NoError(q, stop())
}

func succeed(context.Context, *Delivery) error { return nil }

func reject(context.Context, *Delivery) error { return idem.WithOutcome(errHandler, idem.Reject) }

// numbers returns "1" to n.
func numbers(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = strconv.Itoa(i + 1)
	}
	return all
}

func (q *fakeQueue) bodies() (bodies []string) {
	for _, m := range q.messages {
		bodies = append(bodies, m.Body)
	}
	return bodies
}

// record has the body of each run.
type record struct{ testkit.List }

func (r *record) String() string { return strings.Join(r.Items(), "") }

// handler records the body of each run of handle.
func (r *record) handler(handle func(context.Context, *Delivery) error) func(context.Context, *Delivery) error {
	return func(ctx context.Context, d *Delivery) error {
		r.Add(body(d))
		return handle(ctx, d)
	}
}
