package pgstore_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// shop is a schema with the tables of the recipes.
type shop struct {
	*pgstore.Store
	t           testing.TB
	schema, dsn string
	pool        *pgxpool.Pool
	log         testkit.Log
}

// newShop has the tracer on its pool, unless change replaces it.
func newShop(t testing.TB, change ...func(*pgxpool.Config)) *shop {
	s := &shop{t: t}
	s.schema, s.dsn = testkit.PostgresSchema(t)
	defaults := []func(*pgxpool.Config){pgtest.Param("synchronous_commit", "off"), tracedBy(pgstore.Tracer())}
	s.pool = pgtest.Pool(t, s.dsn, append(defaults, change...)...)
	s.Store = pgstore.New(s.pool, pgstore.WithSchema(s.schema), pgstore.WithLogger(s.log.Logger()))
	_, err := s.pool.Exec(t.Context(), pgstore.Schema+pgstore.OutboxSchema+`CREATE TABLE bills (tenant text);
		CREATE TABLE payments (tenant text, id text, status text, receipt text, UNIQUE (tenant, id));
		CREATE TABLE refunds (number serial, cents int CHECK (cents > 0));
		CREATE TABLE declined (number text);
		CREATE TABLE accounts AS SELECT n::text AS id, 1000 AS balance FROM generate_series(0, 9) n`)
	require.NoError(t, err)
	return s
}

func (s *shop) number(query string, args ...any) (n int) {
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), query, args...).Scan(&n))
	return n
}

func deliver(o Order) *Delivery {
	o.Payment = cmp.Or(o.Payment, o.Number)
	return &Delivery{Delivery: inboxtest.Delivery{ID: "message of " + o.Payment}, Order: o}
}

// consume passes n orders to the Receiver, and returns when it has settled them.
func consume(t *testing.T, r *idem.Receiver[*Delivery], workers, n int, order func(int) Order) {
	require.NoError(t, r.Consume(t.Context(), workers, func(context.Context) (*Delivery, error) {
		if n--; n < 0 {
			return nil, io.EOF
		}
		return deliver(order(n)), nil
	}))
}

func TestCheckoutChargesOnceThoughItsHandlerFails(t *testing.T) {
	s, charges, providerErr := newShop(t), 0, errors.New("the response is lost")
	c := &checkout{pool: s.pool, charge: func(context.Context, string, Order) (Charge, error) {
		charges++
		return Charge{Status: "paid", Receipt: "r1"}, providerErr
	}}
	callPool := pgtest.Pool(t, s.dsn)
	handle := c.inbox(callPool, pgstore.WithSchema(s.schema))
	order := Order{Number: "1", Cents: 1000}
	require.ErrorIs(t, handle(t.Context(), deliver(order)), providerErr)
	require.ErrorIs(t, handle(t.Context(), deliver(Order{Number: "1", Cents: 2500})), idemstore.ErrMismatch)

	providerErr, charges = nil, 0
	idemtest.TestHandler(t, s.InTx(pgx.TxOptions{}), c.handle, deliver(order), func() int {
		return s.number("SELECT count(*) FROM payments WHERE receipt = 'r1'")
	})
	require.NoError(t, handle(t.Context(), deliver(order)))
	assert.Equal(t, 1, charges)

	lost := idemstore.Claim{ID: idemstore.NewID("charge", "", "2"), Token: idemstore.NewToken()}
	require.NoError(t, s.Complete(t.Context(), lost, nil, time.Hour))
	require.NoError(t, handle(t.Context(), deliver(Order{Number: "2"})), "a charge without its receipt")
	assert.Equal(t, 1, s.number("SELECT count(*) FROM payments WHERE status = 'unknown'"))
	assert.Equal(t, 2, s.number("SELECT count(*) FROM payments"))

	callPool.Close()
	for range 4 { // more than the free retries of a lost connection
		assert.True(t, idem.IsTransient(handle(t.Context(), deliver(Order{Number: "3"}))))
	}
	assert.Equal(t, 1, charges)
}

func TestCheckoutRejectsAReplayedErrorButOutlastsAnOutage(t *testing.T) {
	s, errServer := newShop(t), errors.New("the provider has answered 500")
	outage, replayed := idem.Transient(errServer), idem.WithOutcome(errServer, idem.Reject)
	responses := map[string][]error{"0": {outage, replayed, nil}, "1": {outage, outage, nil}} // order 0 succeeds once its key is forgotten
	c := &checkout{pool: s.pool, charge: func(_ context.Context, _ string, o Order) (Charge, error) {
		err := responses[o.Number][0]
		responses[o.Number] = responses[o.Number][1:]
		return Charge{Status: "paid"}, err
	}}
	receiver := &idem.Receiver[*Delivery]{Handle: c.inbox(pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema)), MaxAttempts: 2}
	consume(t, receiver, 1, 2, func(n int) Order { return Order{Number: fmt.Sprint(n)} })
	assert.Equal(t, map[string][]error{"0": {nil}, "1": {}}, responses, "the responses that nobody has asked for")
	assert.Equal(t, 1, s.number("SELECT count(*) FROM payments"))
}

func TestAProviderWithoutKeysIsCalledAgainOnlyIfNothingWasSent(t *testing.T) {
	s := newShop(t)
	for number, failure := range map[string]error{"refused": errNotSent, "lost": idem.Transient(io.ErrUnexpectedEOF)} {
		calls := 0
		c := &checkout{pool: s.pool, charge: func(ctx context.Context, _ string, _ Order) (Charge, error) {
			_, limited := ctx.Deadline()
			assert.True(t, limited, "the call has a deadline")
			if calls++; calls == 1 {
				return Charge{}, failure
			}
			return Charge{Status: "paid"}, nil
		}}
		handle, d := c.inboxWithoutKeys(pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema)), deliver(Order{Number: number})
		require.True(t, idem.IsTransient(handle(t.Context(), d)))
		if err := handle(t.Context(), d); number == "refused" {
			assert.NoError(t, err)
		} else {
			assert.Error(t, err)
			assert.Equal(t, 1, calls)
		}
	}
	assert.Equal(t, 1, s.number("SELECT count(*) FROM payments WHERE status = 'paid'"))
}

// The provider refuses all calls at first, and then seven of eight: more often than MaxAttempts allows.
func TestABacklogOutlastsAProvidersQuota(t *testing.T) {
	orders := testkit.ByTier(60, 60, 1000)
	for name, recipe := range map[string]struct {
		inbox           func(*checkout, *pgxpool.Pool, ...pgstore.Option) Handler
		tooManyRequests error // what providers.md tells charge to return for a 429
	}{
		"with keys":  {(*checkout).inbox, idem.Transient(errors.New("the provider has answered 429"))},
		"KeepFailed": {(*checkout).inboxWithoutKeys, errNotSent},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			var calls, charges atomic.Int64
			c := &checkout{pool: s.pool, charge: func(context.Context, string, Order) (Charge, error) {
				if n := int(calls.Add(1)); n%8 != 0 || n < 11*orders {
					return Charge{}, recipe.tooManyRequests
				}
				charges.Add(1)
				return Charge{Status: "paid"}, nil
			}}
			receiver := &idem.Receiver[*Delivery]{
				Handle:      recipe.inbox(c, pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema)),
				MaxAttempts: 10,
				Backoff:     func(int) time.Duration { return time.Millisecond },
				Logger:      s.log.Logger(),
			}
			consume(t, receiver, 16, orders, func(n int) Order { return Order{Number: fmt.Sprint(n)} })
			assert.Equal(t, orders, s.number("SELECT count(*) FROM payments WHERE status = 'paid'"))
			assert.EqualValues(t, orders, charges.Load())
		})
	}
}

// repeatsDeletes sends each deletion twice, as pgstore does if the first response is lost.
type repeatsDeletes struct {
	idemstore.Store
	between func()
}

func (s repeatsDeletes) Forget(ctx context.Context, id idemstore.ID) (bool, error) {
	_, _ = s.Store.Forget(ctx, id)
	s.between()
	return s.Store.Forget(ctx, id)
}

func (s repeatsDeletes) Release(ctx context.Context, c idemstore.Claim) error {
	_ = s.Store.Release(ctx, c)
	s.between()
	return s.Store.Release(ctx, c)
}

func TestACallThatWasNotSentFreesOnlyItsOwnClaim(t *testing.T) {
	s, calls := newShop(t), 0
	c := &checkout{pool: s.pool, charge: func(context.Context, string, Order) (Charge, error) {
		if calls++; calls == 1 {
			return Charge{}, errNotSent
		}
		return Charge{Status: "paid"}, nil
	}}
	handle, d := c.inboxWithoutKeys(pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema)), deliver(Order{Number: "1"})
	anotherPays := func() { require.NoError(t, c.handle(t.Context(), d)) }
	c.calls.Store = repeatsDeletes{c.calls.Store, anotherPays}
	assert.NotErrorIs(t, handle(t.Context(), d), idemstore.ErrKept, "the inbox would log that the work won't run again")
	require.NoError(t, handle(t.Context(), d))
	assert.Equal(t, 2, calls, "one that wasn't sent, and one payment")
}

// provider remembers its response to each key, as one with idempotency keys does.
type provider map[string]Charge

func (p provider) charge(key, status string) Charge {
	if _, known := p[key]; !known {
		p[key] = Charge{Status: status}
	}
	return p[key]
}

func TestASecondCardIsChargedAfterADeclinedOne(t *testing.T) {
	s, bank := newShop(t), provider{}
	statuses := map[string]string{"first card": "declined", "second card": "paid"}
	c := &checkout{pool: s.pool, charge: func(_ context.Context, key string, o Order) (Charge, error) {
		return bank.charge(key, statuses[o.Payment]), nil
	}}
	handle := c.inbox(pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema))
	for _, payment := range []string{"first card", "second card"} {
		d := deliver(Order{Number: "1", Payment: payment, Cents: 500})
		require.NoError(t, handle(t.Context(), d))
		require.ErrorIs(t, handle(t.Context(), d), idem.ErrDuplicate)
		assert.Equal(t, 1, s.number("SELECT count(*) FROM payments WHERE id = $1 AND status = $2", payment, statuses[payment]), payment)
	}
	assert.Len(t, bank, 2)
}

func TestTwoEqualPayoutsAreEachMadeOnce(t *testing.T) {
	calls, bank, errLost := &idemstore.ClaimFirst{Store: newShop(t).Store}, provider{}, errors.New("the response is lost")
	for _, want := range []error{errLost, nil} {
		_, err := idemstore.Once(t.Context(), calls, idemstore.Claim{ID: idemstore.NewID("payout", "1")}, time.Hour, func(ctx context.Context) (bool, error) {
			return true, payOut(ctx, func(_ context.Context, key string, _ int) error {
				bank.charge(key, "paid")
				return want
			}, []int{500, 500})
		})
		require.ErrorIs(t, err, want)
	}
	assert.Len(t, bank, 2)
}

// failingCommit rolls back work that has succeeded.
type failingCommit struct{ idemstore.Runner }

var errCommit = errors.New("the commit has failed")

func (r failingCommit) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.Runner.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		_, err := work(ctx)
		return nil, cmp.Or(err, errCommit)
	})
}

func TestARefundIsWrittenOnceThoughItsFirstCommitFails(t *testing.T) {
	s := newShop(t)
	runner := s.InTx(pgx.TxOptions{})
	_, err := refund(t.Context(), s.pool, failingCommit{runner}, "ann", "r1", 500)
	require.ErrorIs(t, err, errCommit)
	for range 2 {
		number, err := refund(t.Context(), s.pool, runner, "ann", "r1", 500)
		require.NoError(t, err)
		assert.Equal(t, s.number("SELECT sum(number) FROM refunds"), number)
	}
	_, err = refund(t.Context(), s.pool, runner, "ann", "r1", 900)
	require.ErrorIs(t, err, idemstore.ErrMismatch)
	assert.Equal(t, 500, s.number("SELECT sum(cents) FROM refunds"))
}

func TestAWebhookAppliesEachEventOnce(t *testing.T) {
	s := newShop(t)
	runner := s.InTx(pgx.TxOptions{})
	post := func(runner idemstore.Runner, event Event, invalid error) int {
		w := httptest.NewRecorder()
		webhook(s.pool, runner, func(*http.Request) (Event, error) { return event, invalid })(w, httptest.NewRequest(http.MethodPost, "/", nil))
		return w.Code
	}
	event := Event{ID: "e1", Cents: 500}
	assert.Equal(t, http.StatusBadRequest, post(runner, Event{ID: "e1", Cents: 1}, errors.New("the signature is wrong")))
	assert.Equal(t, http.StatusBadRequest, post(runner, Event{Cents: 1}, nil))
	assert.Equal(t, http.StatusServiceUnavailable, post(runner, Event{ID: "e2", Cents: -1}, nil), "the INSERT fails")
	assert.Equal(t, http.StatusServiceUnavailable, post(failingCommit{runner}, event, nil))
	assert.Zero(t, s.number("SELECT count(*) FROM refunds"))

	_, err := runner.Run(t.Context(), idemstore.Claim{ID: idemstore.NewID("refund-webhook", "e1")}, time.Hour, func(context.Context) ([]byte, error) {
		assert.Equal(t, http.StatusServiceUnavailable, post(runner, event, nil), "the running delivery may still fail")
		return nil, errCommit
	})
	require.ErrorIs(t, err, errCommit)

	assert.Equal(t, http.StatusOK, post(runner, event, nil))
	assert.Equal(t, 1, s.number("WITH aged AS (UPDATE idem_claims SET expires_at = expires_at - interval '4 days' RETURNING 1) SELECT count(*) FROM aged"))
	assert.Equal(t, http.StatusOK, post(runner, event, nil), "a duplicate after four days")
	assert.Equal(t, http.StatusOK, post(runner, Event{ID: "e3", Cents: 500}, nil))
	assert.Equal(t, 1000, s.number("SELECT sum(cents) FROM refunds"))
}

func TestAWebhookLogsWhyItRefusesAnEvent(t *testing.T) {
	var logs testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logs.Logger())
	for status, err := range map[int]error{
		http.StatusBadRequest:         errors.New("the signature is wrong"),
		http.StatusServiceUnavailable: idem.Transient(errors.New("no certificate")),
	} {
		w := httptest.NewRecorder()
		webhook(nil, nil, func(*http.Request) (Event, error) { return Event{}, err })(w, httptest.NewRequest(http.MethodPost, "/", nil))
		assert.Equal(t, status, w.Code)
		assert.Len(t, logs.Lines("WARN", err.Error()), 1)
	}
}

func TestAWebhookOutlastsASenderThatHangsUp(t *testing.T) {
	s := newShop(t)
	ctx, hangUp := context.WithCancel(t.Context())
	verify := func(*http.Request) (Event, error) {
		hangUp()
		return Event{ID: "e1", Cents: 500}, nil
	}
	webhook(s.pool, s.InTx(pgx.TxOptions{}), verify)(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil))
	assert.Equal(t, 1, s.number("SELECT count(*) FROM refunds"))
}

func TestACallUnderInTxInsideAHandlerIsWarnedOf(t *testing.T) {
	s := newShop(t)
	for warnings, step := range []func(context.Context) (int, error){
		func(ctx context.Context) (n int, err error) {
			err = pgstore.DB(ctx, s.pool).QueryRow(ctx, "SELECT 1").Scan(&n)
			return n, err
		},
		func(context.Context) (int, error) { return 0, nil },
	} {
		handle := idemstore.Inbox(s.InTx(pgx.TxOptions{}), "checkout", func(ctx context.Context, d *Delivery) error {
			_, err := idemstore.Once(ctx, s.InTx(pgx.TxOptions{}), idemstore.Claim{ID: idemstore.NewID(d.ID)}, time.Hour, step)
			return err
		})
		for range 2 {
			require.NoError(t, handle(t.Context(), deliver(Order{Number: testkit.Name()})))
		}
		assert.Len(t, s.log.Lines("ClaimFirst", "recipes_test.go"), warnings)
	}
}

// The tenants share a pool, and their messages have the same ids.
func TestEachTenantGetsItsOwnRowsAndEvents(t *testing.T) {
	shops := []*shop{newShop(t), newShop(t)}
	messages := testkit.ByTier(100, 1000, 1000)
	for round, size := range []int{1, 50} {
		inboxes := map[string]Handler{}
		for _, s := range shops {
			inboxes[s.schema] = tenantBatchInbox(shops[0].pool, s.schema, idem.BatchOptions{Size: size, Concurrency: 2})
		}
		consume(t, &idem.Receiver[*Delivery]{Handle: byTenant(inboxes), MaxAttempts: 1}, 4*size, messages+messages/10, func(n int) Order {
			return Order{Number: fmt.Sprint(size, "/", n%messages/2), Tenant: shops[n%2].schema}
		})
		for _, s := range shops {
			for table, column := range map[string]string{"bills": "tenant", "idem_outbox": "msg_key"} {
				assert.Equal(t, (round+1)*messages/2, s.number("SELECT count(*) FROM "+table), table)
				assert.Zero(t, s.number("SELECT count(*) FROM "+table+" WHERE "+column+" <> $1", s.schema), table)
			}
		}
	}
}

func TestTheNextServiceShipsTheOrdersOfTwoTenantsWithEqualIDs(t *testing.T) {
	shipping := newShop(t)
	ship := idemstore.Inbox(shipping.InTx(pgx.TxOptions{}), "shipping", func(ctx context.Context, d *Delivery) error {
		return writeBill(ctx, pgstore.DB(ctx, shipping.pool), d.Order)
	})
	for _, s := range []*shop{newShop(t), newShop(t)} {
		for range 2 { // the second round is a replay after a restore
			consume(t, &idem.Receiver[*Delivery]{Handle: tenantInbox(shipping.pool, s.schema), MaxAttempts: 1}, 4, 20, func(n int) Order {
				return Order{Number: fmt.Sprint(n), Tenant: s.schema}
			})
			require.Equal(t, 20, s.number("SELECT count(*) FROM bills"))
			_, err := s.pool.Exec(t.Context(), "DELETE FROM bills; DELETE FROM idem_claims")
			require.NoError(t, err)
		}
		var events []string
		require.NoError(t, s.pool.QueryRow(t.Context(), "SELECT array_agg(id) FROM idem_outbox").Scan(&events))
		consume(t, &idem.Receiver[*Delivery]{Handle: ship, MaxAttempts: 1}, 1, len(events), func(n int) Order { return Order{Number: events[n]} })
	}
	assert.Equal(t, 40, shipping.number("SELECT count(*) FROM bills"))
}

func TestTwoTenantsWithEqualIDsAreBothChargedOnOneAccount(t *testing.T) {
	byOnce, byInbox, shared := provider{}, provider{}, newShop(t)
	for _, s := range []*shop{newShop(t), newShop(t)} {
		tenant := s.schema
		d := deliver(Order{Number: "1", Tenant: tenant})
		c := &checkout{pool: shared.pool, charge: func(_ context.Context, key string, _ Order) (Charge, error) {
			return byOnce.charge(key, "paid"), nil
		}}
		require.NoError(t, c.inbox(pgtest.Pool(t, s.dsn), pgstore.WithSchema(s.schema))(t.Context(), d))

		calls := &idemstore.ClaimFirst{Store: s.Store, KeepFingerprint: true}
		require.NoError(t, idemstore.Inbox(calls, "charges", func(ctx context.Context, _ *Delivery) error {
			key := idemstore.IDFrom(ctx) + "-" + tenant
			byInbox.charge(key, "paid")
			return nil
		}, idemstore.WithInboxFingerprint(fingerprint))(t.Context(), d))
	}
	assert.Len(t, byOnce, 2)
	assert.Len(t, byInbox, 2)
	assert.Equal(t, 2, shared.number("SELECT count(*) FROM payments"), "each tenant's charge has its row")
}

func TestConcurrentDebitsAreAllCounted(t *testing.T) {
	s := newShop(t)
	runner, handle := s.InTx(pgx.TxOptions{}), debitHandler(s.pool)
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	const orders = 200
	for account, receiver := range map[string]*idem.Receiver[*Delivery]{
		"InTx":       {Handle: idemstore.Inbox(runner, "billing", handle)},
		"ClaimFirst": {Handle: idemstore.Inbox(&idemstore.ClaimFirst{Store: s.Store}, "billing", handle)},
		"a guard":    {Handle: handle, Guard: guard},
	} {
		before := s.number("INSERT INTO accounts VALUES ($1, 1000) RETURNING balance", account)
		receiver.MaxAttempts = 1
		consume(t, receiver, 16, orders, func(n int) Order { return Order{Number: fmt.Sprint(account, n), Account: account, Cents: 1} })
		assert.Equal(t, before-orders, s.number("SELECT balance FROM accounts WHERE id = $1", account), account)
	}

	pool, d := s.pool, deliver(Order{Account: "0", Cents: 5})
	idemtest.TestHandler(t, runner, handle, d, func() (total int) {
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT sum(balance) FROM accounts").Scan(&total))
		return total
	})
}

func TestDebitsDontDeadlockAfterAnInsertWithAForeignKey(t *testing.T) {
	s := newShop(t)
	_, err := s.pool.Exec(t.Context(), "ALTER TABLE accounts ADD PRIMARY KEY (id); CREATE TABLE orders (account text REFERENCES accounts)")
	require.NoError(t, err)
	var inserted, handled sync.WaitGroup
	inserted.Add(2)
	for range 2 {
		handled.Go(func() {
			assert.NoError(t, pgx.BeginFunc(t.Context(), s.pool, func(tx pgx.Tx) error {
				_, err := tx.Exec(t.Context(), "INSERT INTO orders VALUES ('0')")
				inserted.Done()
				inserted.Wait()
				return errors.Join(err, debit(t.Context(), tx, Order{Account: "0", Cents: 100}))
			}))
		})
	}
	handled.Wait()
	assert.Equal(t, 800, s.number("SELECT balance FROM accounts WHERE id = '0'"))
}

func TestADeclinedOrderStaysDeclinedAfterATopUp(t *testing.T) {
	s := newShop(t)
	events := s.Outbox("billing").Enqueuer(s.pool)
	handle := idemstore.Inbox(s.InTx(pgx.TxOptions{}), "billing", func(ctx context.Context, d *Delivery) error {
		if err := events.Enqueue(ctx, idemoutbox.Message{Topic: "received"}); err != nil {
			return err
		}
		return debitHandler(s.pool)(ctx, d)
	})
	d := deliver(Order{Number: "1", Account: "0", Cents: 1500})
	assert.NoError(t, handle(t.Context(), d))
	s.number("UPDATE accounts SET balance = 2000 WHERE id = '0' RETURNING balance")
	assert.ErrorIs(t, handle(t.Context(), d), idem.ErrDuplicate)
	assert.Equal(t, 2000, s.number("SELECT balance FROM accounts WHERE id = '0'"))
	assert.Equal(t, 1, s.number("SELECT count(*) FROM declined"))
	assert.Equal(t, 1, s.number("SELECT count(*) FROM idem_outbox"))
}
