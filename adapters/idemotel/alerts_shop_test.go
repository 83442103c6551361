//go:build go1.25

package idemotel_test

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/backoff"
)

// With these, each of two replicas always has a running handler, and most of its workers are idle.
const (
	orderEvery  = 5 * time.Second
	handlerTime = 12 * time.Second
	workers     = 4
)

var noLog = slog.New(slog.DiscardHandler)

// conditions are how a shop's surroundings behave. The zero value is an ordinary day.
type conditions struct {
	idle          bool
	id            func(n int) string // of the nth message or request
	sentAt        func() time.Time   // of a message; nil means time.Now
	redelivered   bool               // each message arrives as a redelivery
	group         string             // of all messages
	handlerTime   time.Duration
	handlerErr    error
	status        int           // of the endpoint's handler
	clientTimeout time.Duration // of a request
	databaseErr   error
	databaseDelay time.Duration
	brokerErr     error
	rejectErr     error
	unreadableBy  string // the replica that can't read the outbox
}

// shop is a service whose replicas run the library on simulated time.
type shop struct {
	t        *testing.T
	parts    []part
	database database
	now      atomic.Pointer[conditions]
	queues   map[string]chan delivery // by the name of their part
	sent     int
	replicas map[string]*replica // by their address
	samples  samples
}

// part is a consumer, endpoint or relay that each replica starts. It gets its work from a queue of that name.
type part struct {
	name  string
	start func(r *replica, name string)
}

var (
	inbox       = part{"bills", (*replica).startInbox}
	guarded     = part{"mails", (*replica).startGuarded}
	sharedGuard = part{"refunds", (*replica).startSharedGuard}
	ownLoop     = part{"labels", (*replica).startOwnLoop}
	router      = part{"routed", (*replica).startRouter}
	endpoint    = part{"pay", (*replica).startEndpoint}
	relay       = part{"events", (*replica).startRelay}
)

// openShop starts the replicas a and b.
func openShop(t *testing.T, parts []part) *shop {
	// The timers of a bubble share one context of Go's race detector, which can crash if two threads run them at once.
	threads := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(threads) })

	s := &shop{t: t, parts: parts, queues: map[string]chan delivery{}, replicas: map[string]*replica{}}
	s.database = database{Store: idemstore.NewMemory(), db: idemtest.NewDB(), shop: s}
	s.samples = samples{epoch: time.Now(), values: map[string][]string{}}
	s.set(conditions{})
	for _, p := range parts {
		s.queues[p.name] = make(chan delivery, 10_000)
	}
	s.start("a")
	s.start("b")
	t.Cleanup(func() {
		s.set(conditions{})
		for address := range s.replicas {
			s.stop(address)
		}
	})
	return s
}

func (s *shop) set(c conditions) { s.now.Store(&c) }

func (s *shop) send(id string) {
	now := s.now.Load()
	d := delivery{id: id, sentAt: time.Now(), redelivered: now.redelivered}
	if now.sentAt != nil {
		d.sentAt = now.sentAt()
	}
	for _, queue := range s.queues {
		queue <- d
	}
}

// sell sends n orders to each part.
func (s *shop) sell(n int) {
	for range n {
		s.sent++
		if id := s.now.Load().id; id != nil {
			s.send(id(s.sent))
		} else {
			s.send(strconv.Itoa(s.sent))
		}
	}
}

// pass lets time pass, with its orders and scrapes.
func (s *shop) pass(d time.Duration) {
	for range d / scrapeEvery {
		synctest.Wait()
		s.samples.scrape(s.t, s.replicas)
		for range scrapeEvery / orderEvery {
			if !s.now.Load().idle {
				s.sell(1)
			}
			time.Sleep(orderEvery)
		}
	}
}

// work is the handler of all parts. Some ids stand for a bad message.
func (s *shop) work(ctx context.Context, id string) error {
	switch id {
	case "malformed":
		return idem.WithOutcome(errBroken, idem.Reject)
	case "transient":
		return idem.Transient(errBroken)
	case "hangs":
		<-ctx.Done()
	}
	now := s.now.Load()
	if !backoff.Sleep(ctx, cmp.Or(now.handlerTime, handlerTime)) {
		return ctx.Err()
	}
	return now.handlerErr
}

// database is a Store and a Runner that follow the shop's conditions.
type database struct {
	idemstore.Store
	db   *idemtest.DB
	shop *shop
}

func (d database) reach(ctx context.Context) error {
	now := d.shop.now.Load()
	if now.databaseDelay > 0 {
		backoff.Sleep(ctx, now.databaseDelay)
	}
	return cmp.Or(ctx.Err(), now.databaseErr)
}

func (d database) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	if err := d.reach(ctx); err != nil {
		return nil, err
	}
	return d.db.Run(ctx, c, keep, work)
}

func (d database) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	if err := d.reach(ctx); err != nil {
		return false, err
	}
	return d.Store.Claim(ctx, c, lease)
}

func (d database) Renew(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	if err := d.reach(ctx); err != nil {
		return false, err
	}
	return d.Store.Renew(ctx, c, lease)
}

func (d database) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	if err := d.reach(ctx); err != nil {
		return err
	}
	return d.Store.Complete(ctx, c, result, keep)
}

// order is a delivery from one of the shop's queues.
type order struct {
	delivery
	shop  *shop
	queue string
}

func (o *order) Identity() (idem.Identity, error) { return idem.IDAt(o.id, o.queue), nil }

func (o *order) Group() string { return o.shop.now.Load().group }

func (o *order) redeliver() {
	o.shop.queues[o.queue] <- delivery{id: o.id, sentAt: o.sentAt, redelivered: true}
}

func (o *order) Requeue(ctx context.Context, cause error) error {
	o.redeliver()
	return o.delivery.Requeue(ctx, cause)
}

// postpone is like Postpone on SQS and JetStream, which the Receiver sees as a requeue.
func (o *order) postpone(ctx context.Context, delay time.Duration) error {
	time.AfterFunc(delay, o.redeliver)
	return o.delivery.Requeue(ctx, nil)
}

func (o *order) Reject(ctx context.Context, cause error) error {
	if err := o.shop.now.Load().rejectErr; err != nil {
		return err
	}
	return o.delivery.Reject(ctx, cause)
}

// replica is one process, with its own exporter.
type replica struct {
	*shop
	address     string
	ctx         context.Context
	cancel      func()
	running     sync.WaitGroup
	metrics     func() string
	unreachable bool // for Prometheus
}

func (s *shop) start(address string) {
	r := &replica{shop: s, address: address, metrics: scraped(s.t)}
	r.ctx, r.cancel = context.WithCancel(s.t.Context())
	s.replicas[address] = r
	for _, p := range s.parts {
		p.start(r, p.name)
	}
	s.t.Cleanup(r.running.Wait)
}

func (s *shop) stop(addresses ...string) {
	for _, address := range addresses {
		s.replicas[address].cancel()
		delete(s.replicas, address)
	}
	synctest.Wait()
}

// forEach calls handle in a goroutine for each id that the replica takes from a queue.
func (r *replica) forEach(queue string, handle func(id string)) {
	r.running.Go(func() {
		for {
			select {
			case d := <-r.queues[queue]:
				r.running.Go(func() { handle(d.id) })
			case <-r.ctx.Done():
				return
			}
		}
	})
}

func (r *replica) handle(ctx context.Context, o *order) error {
	err := r.work(ctx, o.id)
	if o.id == "postponed" {
		return o.postpone(ctx, time.Minute)
	}
	return err
}

func (r *replica) watched(queue string, receiver *idem.Receiver[*order]) *idem.Receiver[*order] {
	receiver.Observe, receiver.MaxAttempts, receiver.Logger = idemotel.Observe(), 10, noLog
	require.NoError(r.t, idemotel.WatchReceiver(r.ctx, queue, receiver))
	return receiver
}

// consume does what an adapter's Run does.
func (r *replica) consume(queue string, receiver *idem.Receiver[*order]) {
	link := r.watched(queue, receiver).NewLink(queue)
	r.running.Go(func() {
		defer link.Close()
		assert.NoError(r.t, receiver.Consume(r.ctx, workers, func(ctx context.Context) (*order, error) {
			for r.now.Load().brokerErr != nil && backoff.Sleep(ctx, time.Second) {
				link.Down(ctx, errBroken)
			}
			link.Up(ctx)
			select {
			case d := <-r.queues[queue]:
				return &order{d, r.shop, queue}, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}))
	})
}

func (r *replica) newGuard(queue string) *idem.Generational {
	guard, err := idem.NewGenerational(idem.WithWindow(10*time.Minute), idem.WithMaxTracked(1000), idem.WithLease(10*time.Minute), idem.WithLogger(noLog))
	require.NoError(r.t, err)
	require.NoError(r.t, idemotel.Watch(queue, guard))
	return guard
}

func (r *replica) startInbox(queue string) {
	r.consume(queue, &idem.Receiver[*order]{Handle: idemstore.Inbox(r.database, "billing", r.handle)})
}

func (r *replica) startGuarded(queue string) {
	r.consume(queue, &idem.Receiver[*order]{Guard: r.newGuard(queue), Handle: r.handle})
}

func (r *replica) startSharedGuard(queue string) {
	guard, err := idemstore.NewGuard(r.database, queue, idemstore.WithLogger(noLog))
	require.NoError(r.t, err)
	r.t.Cleanup(func() { assert.NoError(r.t, guard.Close(context.Background())) })
	require.NoError(r.t, idemotel.Watch(queue, guard))
	r.consume(queue, &idem.Receiver[*order]{Guard: guard, Handle: r.handle})
}

func (r *replica) startOwnLoop(queue string) {
	guard := r.newGuard(queue)
	r.forEach(queue, func(id string) {
		_, _ = idem.Do(r.ctx, guard, idem.IDAt(id, queue), func(ctx context.Context) error { return r.work(ctx, id) })
	})
}

// startRouter has no workers of the Receiver's, like Watermill.
func (r *replica) startRouter(queue string) {
	receiver := r.watched(queue, &idem.Receiver[*order]{Handle: r.handle})
	r.forEach(queue, func(id string) { _ = receiver.Receive(r.ctx, &order{delivery{id: id}, r.shop, queue}) })
}

// startEndpoint takes an id for a request's body, and its part before a slash for the key.
func (r *replica) startEndpoint(name string) {
	e, err := idemhttp.New(r.database, name, idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }, Observe: idemotel.Observe(), Logger: noLog})
	require.NoError(r.t, err)
	r.forEach(name, func(id string) {
		now := r.now.Load()
		ctx, cancel := context.WithTimeout(r.ctx, cmp.Or(now.clientTimeout, time.Hour))
		defer cancel()
		request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", strings.NewReader(id))
		key, _, _ := strings.Cut(id, "/")
		request.Header.Set("Idempotency-Key", key)
		_ = e.Serve(httptest.NewRecorder(), request, func(w http.ResponseWriter, request *http.Request) error {
			if err := r.work(request.Context(), id); err != nil {
				return err // as on echo and Fiber
			}
			w.WriteHeader(cmp.Or(now.status, http.StatusCreated))
			return nil
		})
	})
}

func (r *replica) startRelay(name string) {
	outbox := r.database.db.Outbox(name)
	require.NoError(r.t, idemotel.WatchOutbox(r.ctx, outboxView{outbox, r}))
	publish := idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		return slices.Repeat([]error{r.now.Load().brokerErr}, len(msgs))
	})
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publish, Observe: idemotel.ObserveRelay(), Logger: noLog}
	r.running.Go(func() { _ = relay.Run(r.ctx) })
	r.forEach(name, func(id string) {
		_, _ = idemstore.Do(r.ctx, r.database, name, idem.ID(id), func(ctx context.Context) error {
			return outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{Topic: "paid"})
		})
	})
}

// outboxView is the outbox as one replica can read it.
type outboxView struct {
	*idemtest.Outbox
	reader *replica
}

func (v outboxView) Stats(ctx context.Context) (idemoutbox.Stats, error) {
	if now := v.reader.now.Load(); now.databaseErr != nil || now.unreadableBy == v.reader.address {
		return idemoutbox.Stats{}, errBroken
	}
	return v.Outbox.Stats(ctx)
}
