package idemtest_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

var errFull = errors.New("the disk is full")

// inTx runs work in a transaction without a claim.
func inTx(ctx context.Context, db *idemtest.DB, work func(context.Context) error) error {
	_, err := db.Run(ctx, idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) { return nil, work(ctx) })
	return err
}

// shop writes each sale to an outbox and to a table of its own.
type shop struct {
	db     *idemtest.DB
	outbox *idemtest.Outbox
	sales  []string
}

func newShop() *shop {
	db := idemtest.NewDB()
	return &shop{db: db, outbox: db.Outbox("shop")}
}

func (s *shop) sell(ctx context.Context, item string) error {
	idemtest.AfterCommit(ctx, func(context.Context) { s.sales = append(s.sales, item) })
	return s.outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{Topic: "sold", Body: []byte(item)})
}

// sellOnce sells in a transaction that ends with failure, unless that is nil.
func (s *shop) sellOnce(ctx context.Context, item string, failure error) (string, error) {
	return idemstore.Once(ctx, s.db, idemstore.Claim{ID: idemstore.NewID(item)}, time.Hour, func(ctx context.Context) (string, error) {
		return "sold " + item, errors.Join(s.sell(ctx, item), failure)
	})
}

func (s *shop) assertSold(t *testing.T, items ...string) {
	t.Helper()
	var events []string
	for _, m := range s.outbox.Messages() {
		events = append(events, string(m.Body))
	}
	assert.Equal(t, items, events, "the outbox")
	assert.Equal(t, items, s.sales, "the table")
}

func TestDBIsARunner(t *testing.T) {
	t.Parallel()
	idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return idemtest.NewDB() })
}

func TestDBHasOutboxes(t *testing.T) {
	t.Parallel()
	db := idemtest.NewDB()
	idemtest.TestOutbox(t, func(_ *testing.T, name string) idemtest.OutboxSetup {
		outbox := db.Outbox(name)
		return idemtest.OutboxSetup{Store: outbox, Admin: outbox, InTx: func(ctx context.Context, work func(idemtest.EnqueueFunc) error) error {
			return inTx(ctx, db, func(ctx context.Context) error {
				return work(func(msgs ...idemoutbox.Message) error { return outbox.Enqueuer().Enqueue(ctx, msgs...) })
			})
		}}
	})
}

func TestDBUnderInbox(t *testing.T) {
	s := newShop()
	var then func() error
	handle := idemstore.Inbox(s.db, "shop", func(ctx context.Context, d *idem.AutoAck[string]) error {
		require.NoError(t, s.sell(ctx, d.Msg()))
		s.assertSold(t) // not before the commit
		return then()
	})
	deliver := func() error { return handle(t.Context(), idemtest.NewDelivery("m1", "tea")) }

	then = func() error { return errFull }
	require.ErrorIs(t, deliver(), errFull)
	then = func() error { panic("boom") }
	require.Panics(t, func() { _ = deliver() })
	then = func() error { return nil }
	require.NoError(t, deliver())
	require.ErrorIs(t, deliver(), idem.ErrDuplicate)
	s.assertSold(t, "tea")
}

func TestDBUnderOnce(t *testing.T) {
	s := newShop()
	_, err := s.sellOnce(t.Context(), "tea", errFull)
	require.ErrorIs(t, err, errFull)
	s.assertSold(t)
	for range 2 {
		result, err := s.sellOnce(t.Context(), "tea", nil)
		require.NoError(t, err)
		assert.Equal(t, "sold tea", result)
	}
	s.assertSold(t, "tea")
}

func TestDBUnderAnEndpoint(t *testing.T) {
	s := newShop()
	endpoint, err := idemhttp.New(s.db, "sell", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	statuses := []int{http.StatusInternalServerError, http.StatusCreated}
	handler := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		item, _ := io.ReadAll(r.Body)
		assert.NoError(t, s.sell(r.Context(), string(item)))
		w.WriteHeader(statuses[0])
		statuses = statuses[1:]
	}))

	for _, want := range []int{http.StatusInternalServerError, http.StatusCreated, http.StatusCreated} {
		r, w := httptest.NewRequest(http.MethodPost, "/", strings.NewReader("tea")), httptest.NewRecorder()
		r.Header.Set("Idempotency-Key", "k1")
		handler.ServeHTTP(w, r)
		assert.Equal(t, want, w.Code)
	}
	s.assertSold(t, "tea")
}

// A nested run commits with the run around it.
func TestDBNestsRuns(t *testing.T) {
	s := newShop()
	nested := func(failure error) error {
		return inTx(t.Context(), s.db, func(ctx context.Context) error {
			_, err := s.sellOnce(ctx, "milk", errFull)
			require.ErrorIs(t, err, errFull)
			for range 2 {
				result, err := s.sellOnce(ctx, "tea", nil)
				require.NoError(t, err)
				assert.Equal(t, "sold tea", result)
			}
			_, err = s.sellOnce(t.Context(), "tea", nil)
			require.ErrorIs(t, err, idemstore.ErrRunning, "for others, until the outer commit")
			return failure
		})
	}
	require.ErrorIs(t, nested(errFull), errFull)
	s.assertSold(t)
	require.NoError(t, nested(nil))
	s.assertSold(t, "tea")
}

func TestDBCommitIsKeptByAClaimFirstAroundIt(t *testing.T) {
	s := newShop()
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	_, err := runner.Run(t.Context(), idemstore.Claim{ID: idemstore.NewID("outer")}, time.Hour, func(ctx context.Context) ([]byte, error) {
		_, err := s.sellOnce(ctx, "tea", nil)
		return nil, errors.Join(err, errFull)
	})
	require.ErrorIs(t, err, idemstore.ErrKept)
}

func TestEnqueuerNeedsATransactionOfItsDB(t *testing.T) {
	s := newShop()
	enqueue := func(ctx context.Context) error {
		return s.outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{Topic: "sold"})
	}
	ended := func(failure error) (workCtx context.Context) {
		_ = inTx(t.Context(), s.db, func(ctx context.Context) error { workCtx = ctx; return failure })
		return workCtx
	}

	assert.ErrorIs(t, enqueue(t.Context()), idemoutbox.ErrNoTransaction)
	assert.ErrorIs(t, inTx(t.Context(), idemtest.NewDB(), enqueue), idemoutbox.ErrNoTransaction, "of another DB")
	assert.ErrorIs(t, enqueue(ended(nil)), idemoutbox.ErrNoTransaction, "after the commit")
	assert.ErrorContains(t, s.sell(ended(errFull), "tea"), "has ended", "after the rollback")
	s.assertSold(t)
}

func TestOutboxHeedsItsOptionsAndKeepsItsOwnCopy(t *testing.T) {
	db := idemtest.NewDB()
	outbox := db.Outbox("shop", idemoutbox.WithMaxSize(20))
	require.NoError(t, inTx(t.Context(), db, func(ctx context.Context) error {
		require.ErrorIs(t, outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{Topic: "sold", Body: make([]byte, 20)}), idemoutbox.ErrInvalid)
		buffer := []byte("tea")
		defer clear(buffer)
		return outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{ID: "m1", Topic: "sold", Body: buffer})
	}))
	assert.Equal(t, []idemoutbox.Message{{ID: "m1", Topic: "sold", Body: []byte("tea")}}, db.Outbox("shop").Messages())
}

func TestDBCommitWakesTheRelay(t *testing.T) {
	s := newShop()
	published := make(chan string, 10)
	relay := &idemoutbox.Relay{Store: s.outbox, PollInterval: time.Hour}
	relay.Publisher = idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		published <- string(msgs[0].Body)
		return []error{nil}
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() {
		defer close(published)
		_ = relay.Run(ctx)
	}()

	for _, item := range strings.Split("abcdefghij", "") {
		_, err := s.sellOnce(ctx, item, nil)
		require.NoError(t, err)
		require.Equal(t, item, <-published)
	}
	cancel()
	require.Empty(t, <-published)
}
