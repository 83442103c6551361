//go:build slow && unix

package failover

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	workers          = 16
	ordersPerRequest = 10
	pausedOrder      = "75" // its handler waits for the fault, so that its commit gets no response
)

// replica has a consumer, a relay and an endpoint. Its queues and its outbox are its own, so that no other
// replica can hide its stall.
type replica struct {
	system
	t                   *testing.T
	name, queue, events string
	orders              int // how many it gets in all
	paused, resume      chan struct{}
	log                 testkit.Log

	db       database
	endpoint *httptest.Server
	stop     func() error

	handled, published, responded tally
}

func newReplica(t *testing.T, name string, s system, orders int) *replica {
	r := &replica{
		system: s, t: t, name: name, orders: orders, queue: s.broker.newQueue(), events: s.broker.newQueue(),
		paused: make(chan struct{}), resume: make(chan struct{}),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the %s replica's log:\n%s", name, &r.log)
		}
	})
	return r
}

func (r *replica) start() {
	r.db = r.openDatabase(r.queue)
	client := r.broker.connect(r.broker.all)
	relay := &idemoutbox.Relay{Store: r.db.outbox, Publisher: client.publisher, Drain: 5 * time.Second, Logger: r.log.Logger()}
	relay.Observe = func(_ context.Context, e idemoutbox.Event) {
		if e.Result == idemoutbox.Published {
			r.published.add(e.Message.ID)
		}
	}
	inbox := idemstore.Inbox(r.db.runner, "billing", r.bill)
	handle := func(ctx context.Context, d idem.Delivery) error {
		err := inbox(ctx, d)
		if err == nil || errors.Is(err, idem.ErrDuplicate) { // the response to a commit can get lost
			r.handled.add(orderOf(d))
		}
		return err
	}
	r.stop = testkit.Start(r.t, func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return relay.Run(ctx) })
		group.Go(func() error { return client.consume(ctx, consumer{r, r.queue, handle}) })
		return group.Wait()
	})

	policy := idemhttp.Policy{Scope: func(*http.Request) string { return r.name }, Logger: r.log.Logger()}
	endpoint, err := idemhttp.New(r.db.runner, "pay", policy)
	require.NoError(r.t, err)
	r.endpoint = httptest.NewServer(endpoint.Handler(http.HandlerFunc(r.pay)))
	r.endpoint.Client().Timeout = 10 * time.Second
	r.t.Cleanup(r.endpoint.Close)
}

func (r *replica) bill(ctx context.Context, d idem.Delivery) error {
	if err := r.db.insert(ctx, r.name+" bill"); err != nil {
		return err
	}
	if err := r.db.enqueuer.Enqueue(ctx, message(r.events, orderOf(d))); err != nil {
		return err
	}
	if orderOf(d) == pausedOrder {
		select {
		case r.paused <- struct{}{}:
			<-r.resume
		case <-r.resume:
		}
	}
	return nil
}

func (r *replica) pay(w http.ResponseWriter, request *http.Request) {
	ctx, cancel := context.WithTimeout(request.Context(), 10*time.Second)
	defer cancel()
	if err := r.db.insert(ctx, r.name+" payment"); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusOK)
}

func message(topic, order string) idemoutbox.Message {
	return idemoutbox.Message{Topic: topic, Key: order, Headers: map[string]string{"order": order}}
}

func orderOf(d idem.Delivery) string { return d.(idem.HeaderGetter).Header("order") }

// send publishes a range of orders, and begins their requests.
func (r *replica) send(from, to int) {
	var msgs []idemoutbox.Message
	for order := from; order < to; order++ {
		m := message(r.queue, fmt.Sprint(order))
		m.ID = m.Key
		msgs = append(msgs, m)
		if order%ordersPerRequest == 0 {
			go r.request(m.ID)
		}
	}
	publisher := r.broker.connect(r.broker.healthy).publisher
	testkit.Eventually(r.t, "the orders are published", func() bool {
		ctx, cancel := context.WithTimeout(r.t.Context(), 10*time.Second)
		defer cancel()
		return errors.Join(publisher.Publish(ctx, msgs)...) == nil
	})
}

// request retries until it succeeds, like a client with a backoff of one second.
func (r *replica) request(key string) {
	for ctx := r.t.Context(); ctx.Err() == nil; time.Sleep(time.Second) {
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, r.endpoint.URL, nil)
		request.Header.Set("Idempotency-Key", key)
		if response, err := r.endpoint.Client().Do(request); err == nil {
			_ = response.Body.Close()
			if response.StatusCode == http.StatusOK {
				r.responded.add(key)
				return
			}
		}
	}
}

// await waits until all work for n orders is done.
func (r *replica) await(n int, since time.Time) {
	done := func() bool {
		return r.handled.count() >= n && r.published.count() >= n && r.responded.count() >= n/ordersPerRequest
	}
	if !assert.Eventually(r.t, done, deadline-time.Since(since), 50*time.Millisecond) {
		r.t.Fatalf("the %s replica has stalled at %d messages, %d events and %d requests, for %d orders; it ends with %v",
			r.name, r.handled.count(), r.published.count(), r.responded.count(), n, r.stop())
	}
}

// checkCounts asks the database and the broker whether the replica's work is there, and only once. The broker may
// have an event twice, but under one id.
func (r *replica) checkCounts(db database) {
	for kind, want := range map[string]int{"bill": r.orders, "payment": r.orders / ordersPerRequest} {
		got, err := db.count(r.t.Context(), r.name+" "+kind)
		require.NoError(r.t, err)
		assert.EqualValues(r.t, want, got, "the %s replica's %ss", r.name, kind)
	}
	assert.Equal(r.t, r.orders, r.published.count(), "the ids of the events")

	var arrived tally
	client := r.broker.connect(r.broker.healthy)
	note := func(_ context.Context, d idem.Delivery) error { arrived.add(orderOf(d)); return nil }
	stop := testkit.Start(r.t, func(ctx context.Context) error { return client.consume(ctx, consumer{r, r.events, note}) })
	testkit.Eventually(r.t, "each order's event arrives", func() bool { return arrived.count() == r.orders })
	require.NoError(r.t, stop())
}

// consumer is a handler for a queue of any broker.
type consumer struct {
	replica *replica
	queue   string
	handle  func(context.Context, idem.Delivery) error
}

// receiver returns the manual's Receiver. A dead letter fails the test.
func receiver[D idem.Delivery](c consumer) *idem.Receiver[D] {
	return &idem.Receiver[D]{
		Handle:      func(ctx context.Context, d D) error { return c.handle(ctx, d) },
		MaxAttempts: 10, Timeout: 10 * time.Second, Drain: 15 * time.Second,
		Logger: c.replica.log.Logger(),
		Observe: func(_ context.Context, e idem.Event) {
			assert.NotEqual(c.replica.t, idem.Rejected, e.Result, "%s is a dead letter: %v", e.ID, e.Err)
		},
	}
}

// tally counts distinct ids.
type tally struct {
	mu     sync.Mutex
	ids    []string
	latest time.Time
}

func (t *tally) add(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !slices.Contains(t.ids, id) {
		t.ids, t.latest = append(t.ids, id), time.Now()
	}
}

func (t *tally) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.ids)
}

// secondsAfter returns when the latest id came, or 0 if that was earlier.
func (t *tally) secondsAfter(start time.Time) float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(t.latest.Sub(start), 0).Seconds()
}
