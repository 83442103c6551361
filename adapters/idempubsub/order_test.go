package idempubsub_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"cloud.google.com/go/pubsub/v2"
	pb "cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idempubsub"
	"github.com/idem-go/idem/internal/testkit"
)

// eager is a subscription that hands out all messages of a key at once, as Pub/Sub does and pstest
// doesn't. A new stream gets all that aren't acked, in order. The ack id of a message is its position.
type eager struct {
	pb.UnimplementedSubscriberServer
	client     *pubsub.Client
	msgs       []*pb.PubsubMessage
	fail       chan error // ends the stream
	nacks      testkit.List
	extensions testkit.List // also those on receipt
	prefetch   atomic.Int64
	acked      sync.Map
}

func newEager(t testing.TB, msgs []*pb.PubsubMessage) *eager {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	e, server := &eager{msgs: msgs, fail: make(chan error)}, grpc.NewServer()
	pb.RegisterSubscriberServer(server, e)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	e.client = connect(t, listener.Addr().String())
	return e
}

// keyed has a message for each word, whose ordering key is its first letter, or none for "_".
func keyed(words string) (msgs []*pb.PubsubMessage) {
	for word := range strings.FieldsSeq(words) {
		msgs = append(msgs, &pb.PubsubMessage{MessageId: word, OrderingKey: strings.Trim(word[:1], "_")})
	}
	return msgs
}

func (e *eager) StreamingPull(stream pb.Subscriber_StreamingPullServer) error {
	request, err := stream.Recv()
	if err != nil {
		return err
	}
	e.prefetch.Store(request.MaxOutstandingMessages)
	response := &pb.StreamingPullResponse{SubscriptionProperties: &pb.StreamingPullResponse_SubscriptionProperties{MessageOrderingEnabled: true}}
	for i, m := range e.msgs {
		if !e.isAcked(i) {
			response.ReceivedMessages = append(response.ReceivedMessages, &pb.ReceivedMessage{AckId: strconv.Itoa(i), Message: m})
		}
	}
	if err := stream.Send(response); err != nil {
		return err
	}
	select {
	case <-stream.Context().Done():
		return nil
	case err := <-e.fail:
		return err
	}
}

func (e *eager) isAcked(i int) bool {
	_, acked := e.acked.Load(strconv.Itoa(i))
	return acked
}

func (e *eager) Acknowledge(_ context.Context, r *pb.AcknowledgeRequest) (*emptypb.Empty, error) {
	for _, id := range r.AckIds {
		e.acked.Store(id, nil)
	}
	return new(emptypb.Empty), nil
}

func (e *eager) ModifyAckDeadline(_ context.Context, r *pb.ModifyAckDeadlineRequest) (*emptypb.Empty, error) {
	for _, id := range r.AckIds {
		if r.AckDeadlineSeconds == 0 {
			e.nacks.Add(id)
		} else {
			e.extensions.Add(id)
		}
	}
	return new(emptypb.Empty), nil
}

func (*eager) GetSubscription(context.Context, *pb.GetSubscriptionRequest) (*pb.Subscription, error) {
	return new(pb.Subscription), nil
}

type handler = func(context.Context, *idempubsub.Delivery) error

func (e *eager) start(t testing.TB, r *idempubsub.Receiver) (stop func() error) {
	r.Logger, r.Backoff = new(testkit.Log).Logger(), func(int) time.Duration { return time.Millisecond }
	return testkit.Start(t, func(ctx context.Context) error { return idempubsub.Run(ctx, e.client, "billing", r, 4) })
}

func TestAFailingMessageIsNeverOvertaken(t *testing.T) {
	for name, fail := range map[string]handler{
		"error":     func(context.Context, *idempubsub.Delivery) error { return errDeclined },
		"requeue":   func(context.Context, *idempubsub.Delivery) error { return idem.WithOutcome(nil, idem.Requeue) },
		"by itself": func(ctx context.Context, d *idempubsub.Delivery) error { return d.Requeue(ctx, nil) },
		"Goexit":    func(context.Context, *idempubsub.Delivery) error { runtime.Goexit(); return nil },
		"no topic":  func(context.Context, *idempubsub.Delivery) error { return idem.WithOutcome(nil, idem.Reject) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEager(t, keyed("a1 a2 a3 a4 b1"))
			var handled testkit.List
			var failures atomic.Int64
			receiver := func(mended bool) *idempubsub.Receiver {
				return &idempubsub.Receiver{HoldTimeout: time.Millisecond, Handle: func(ctx context.Context, d *idempubsub.Delivery) error {
					if d.Msg().ID == "a2" && !mended {
						failures.Add(1)
						return fail(ctx, d)
					}
					if d.Group() == "a" {
						handled.Add(d.Msg().ID)
					}
					return nil
				}}
			}
			stop := e.start(t, receiver(false))
			testkit.Eventually(t, "it fails while another key goes on", func() bool { return failures.Load() > 5 && e.isAcked(4) })
			assert.Empty(t, e.nacks.Items())
			require.NoError(t, stop())
			assert.ElementsMatch(t, []string{"1", "2", "3"}, e.nacks.Items())

			e.start(t, receiver(true))
			testkit.Eventually(t, "the key is done", func() bool { return e.isAcked(3) })
			assert.Equal(t, []string{"a1", "a2", "a3", "a4"}, handled.Items())
		})
	}
}

func TestAKeyThatFillsThePrefetchIsLogged(t *testing.T) {
	t.Parallel()
	e := newEager(t, keyed("a1 a2 a3 a4 a5 a6 b1"))
	var log testkit.Log
	r := &idempubsub.Receiver{MaxUnsettled: 5, Logger: log.Logger(), Handle: func(_ context.Context, d *idempubsub.Delivery) error {
		assert.Equal(t, "a1", d.Msg().ID)
		return idem.Transient(errDeclined)
	}}
	testkit.Start(t, func(ctx context.Context) error { return idempubsub.Run(ctx, e.client, "billing", r, 4) })
	log.Await(t, "an ordering key is blocked", "key=a", "limit=5")
}

// The stream stays open during Drain, and would get back what is nacked.
func TestAStopNacksOnceAndAfterDrain(t *testing.T) {
	t.Parallel()
	e := newEager(t, keyed("_failing _first _second _third"))
	finish := map[string]chan struct{}{"_first": make(chan struct{}), "_second": make(chan struct{}), "_third": make(chan struct{})}
	r := &idempubsub.Receiver{Handle: func(_ context.Context, d *idempubsub.Delivery) error {
		if finish[d.Msg().ID] == nil {
			return errDeclined
		}
		<-finish[d.Msg().ID]
		return nil
	}}
	var running, returned testkit.List
	handle := r.Handle
	r.Handle = func(ctx context.Context, d *idempubsub.Delivery) error {
		running.Add(d.Msg().ID)
		return handle(ctx, d)
	}
	r.Observe = func(_ context.Context, e idem.Event) { returned.Add(e.Reason) }
	stop := e.start(t, r)
	testkit.Eventually(t, "all have run", func() bool { return len(slices.Compact(slices.Sorted(slices.Values(running.Items())))) == 4 })
	stopped := make(chan error)
	go func() { stopped <- stop() }()
	testkit.Eventually(t, "the failing one is requeued", func() bool { return slices.Contains(returned.Items(), "stopped") })
	for i, id := range []string{"_first", "_second"} { // each ack shows that the client's ticker has fired
		close(finish[id])
		testkit.Eventually(t, "an ack", func() bool { return e.isAcked(i + 1) })
	}
	assert.Empty(t, e.nacks.Items())
	close(finish["_third"])
	require.NoError(t, <-stopped)
	assert.True(t, e.isAcked(3))
	assert.Equal(t, []string{"0"}, e.nacks.Items())
}

func TestAMessageThatIsHeldIsExtended(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	e := newEager(t, keyed("a1"))
	e.start(t, &idempubsub.Receiver{MaxUnsettled: 7, Handle: func(context.Context, *idempubsub.Delivery) error { return errDeclined }})
	testkit.Eventually(t, "an extension", func() bool { return len(e.extensions.Items()) > 1 })
	assert.EqualValues(t, 7, e.prefetch.Load())
}

func TestAHandlerThatOutlastsDrainIsNacked(t *testing.T) {
	t.Parallel()
	e, stopped, acked := newEager(t, keyed("a1 a2")), make(chan struct{}), make(chan error)
	r := &idempubsub.Receiver{Drain: time.Millisecond, Handle: func(ctx context.Context, d *idempubsub.Delivery) error {
		<-stopped
		acked <- d.Ack(ctx)
		return nil
	}}
	stop := e.start(t, r)
	testkit.Eventually(t, "it runs", func() bool { return r.Status().Running == 1 })
	require.NoError(t, stop())
	assert.ElementsMatch(t, []string{"0", "1"}, e.nacks.Items())
	close(stopped)
	assert.ErrorContains(t, <-acked, "was nacked")
}

func TestAStreamThatFailsEndsRunWhileAMessageBacksOff(t *testing.T) {
	e := newEager(t, keyed("a1"))
	r := &idempubsub.Receiver{Handle: func(context.Context, *idempubsub.Delivery) error { return errDeclined }}
	result := make(chan error)
	go func() { result <- idempubsub.Run(t.Context(), e.client, "billing", r, 1) }()
	testkit.Eventually(t, "it backs off", func() bool { return r.Status().BackingOff == 1 })
	e.fail <- status.Error(codes.PermissionDenied, "revoked")
	assert.ErrorContains(t, testkit.Receive(t, "Run returns", result), "revoked")
}

// BenchmarkRun alternates between Run and the client's plain Receive, with 16 handlers of 5 ms.
func BenchmarkRun(b *testing.B) {
	const workers = 16
	msgs := make([]*pb.PubsubMessage, testkit.ByTier(workers, 5000, 5000))
	for i := range msgs {
		msgs[i] = &pb.PubsubMessage{MessageId: fmt.Sprint(i)}
	}
	drain := func(consume func(context.Context, *pubsub.Client, func()) error) (took time.Duration) {
		ctx, stop := context.WithCancel(b.Context())
		defer stop()
		var handled atomic.Int64
		began := time.Now()
		require.NoError(b, consume(ctx, newEager(b, msgs).client, func() {
			time.Sleep(5 * time.Millisecond) // the handler's work
			if handled.Add(1) == int64(len(msgs)) {
				took = time.Since(began)
				stop()
			}
		}))
		return took
	}
	var run, plain time.Duration
	for range testkit.Rounds(b) {
		guard, err := idem.NewGenerational()
		require.NoError(b, err)
		run += drain(func(ctx context.Context, client *pubsub.Client, work func()) error {
			r := &idempubsub.Receiver{Guard: guard, Handle: func(context.Context, *idempubsub.Delivery) error { work(); return nil }}
			return idempubsub.Run(ctx, client, "billing", r, workers)
		})
		plain += drain(func(ctx context.Context, client *pubsub.Client, work func()) error {
			subscriber := client.Subscriber("billing")
			subscriber.ReceiveSettings.MaxOutstandingMessages = workers
			return subscriber.Receive(ctx, func(_ context.Context, m *pubsub.Message) { work(); m.Ack() })
		})
	}
	b.ReportMetric(float64(plain)/float64(run), "x-receive")
}
