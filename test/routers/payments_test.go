package routers

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// paymentRig is the manual's table, and a provider that charges once for each key.
type paymentRig struct {
	*testing.T
	dsn   string
	admin *pgxpool.Pool

	mu      sync.Mutex // protects what follows
	calls   int
	charges map[string]int // cents by key
}

func newPaymentRig(t *testing.T) *paymentRig {
	t.Parallel()
	p := &paymentRig{T: t, dsn: testkit.PostgresDatabase(t), charges: map[string]int{}}
	p.admin = p.connect(p.dsn)
	p.exec(createPayments)
	return p
}

func (p *paymentRig) connect(dsn string) *pgxpool.Pool {
	pool, err := pgxpool.New(p.Context(), dsn)
	require.NoError(p, err)
	p.Cleanup(pool.Close)
	return pool
}

// exec returns how many rows the statement has changed. Any goroutine may call it.
func (p *paymentRig) exec(statement string, args ...any) int64 {
	tag, err := p.admin.Exec(p.Context(), statement, args...)
	assert.NoError(p, err)
	return tag.RowsAffected()
}

func (p *paymentRig) column(query string) []string {
	rows, _ := p.admin.Query(p.Context(), query) // CollectRows returns the error
	values, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(p, err)
	return values
}

const declinedCents = 13

// afterCharge runs between a charge and the provider's response, and may fail that response.
type afterCharge func(ctx context.Context, r *paymentReplica, key string) error

// paymentReplica is one process of the service, with its own way to the database.
type paymentReplica struct {
	*paymentRig
	mux   *http.ServeMux
	proxy *testproxy.Proxy
}

func (p *paymentRig) replica(after afterCharge) *paymentReplica {
	proxy, dsn := testproxy.ForURL(p, p.dsn)
	r := &paymentReplica{paymentRig: p, mux: http.NewServeMux(), proxy: proxy}
	s := &payments{pool: p.connect(dsn), charge: func(ctx context.Context, key string, cents int) (string, error) {
		deadline, _ := ctx.Deadline()
		assert.WithinRange(p, deadline, time.Now().Add(-testkit.Patience), time.Now().Add(8*time.Second))
		status := p.charge(key, cents)
		if after == nil {
			return status, nil
		}
		return status, after(ctx, r, key)
	}}
	require.NoError(p, s.route(p.Context(), r.mux))
	return r
}

func (p *paymentRig) charge(key string, cents int) (status string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls++
	if cents == declinedCents {
		return "declined"
	}
	if _, known := p.charges[key]; !known {
		p.charges[key] = cents
	}
	return "paid"
}

func (r *paymentReplica) send(ctx context.Context, tenant, form string) *httptest.ResponseRecorder {
	return postAs(ctx, r.mux, "/payments", tenant, form)
}

// pay repeats a request while the endpoint says to wait.
func (r *paymentReplica) pay(form string) (w *httptest.ResponseRecorder) {
	testkit.Eventually(r, "a response", func() bool {
		w = r.send(r.Context(), "north", form)
		return w.Code != http.StatusConflict && w.Code != http.StatusServiceUnavailable
	})
	return w
}

func (r *paymentReplica) requireStatus(form, status string) {
	r.Helper()
	w := r.pay(form)
	require.Equal(r, http.StatusOK, w.Code, w.Body.String())
	require.Contains(r, w.Body.String(), `"status":"`+status+`"`)
}

// requireBooks checks that the provider has one charge of 500 cents, under the id of the only row.
func (p *paymentRig) requireBooks(status string) {
	p.Helper()
	require.Equal(p, []string{"north/ann 500 " + status}, p.column("SELECT concat_ws(' ', owner, cents, status) FROM payments"))
	require.Equal(p, map[string]int{p.column("SELECT id FROM payments")[0]: 500}, p.charges)
}

func (p *paymentRig) forgetKeys() { p.exec("DELETE FROM idem_claims") }

func (p *paymentRig) pass(d time.Duration) {
	p.exec("UPDATE payments SET tried = tried - $1::interval", d)
}

// runJob runs both statements of the job with the provider's answer, and returns how many rows have changed.
func (p *paymentRig) runJob(answer string) (changed int64) {
	for _, id := range p.column(listUnsettled) {
		changed += p.exec(settlePayment, id, answer)
	}
	return changed
}

func timesOut(context.Context, *paymentReplica, string) error { return context.DeadlineExceeded }

func losesTheDatabase(_ context.Context, r *paymentReplica, _ string) error {
	r.proxy.Refuse()
	return nil
}

func TestTheManualPrintsTheTestedSQLOfPayments(t *testing.T) {
	page, err := os.ReadFile("../../docs/providers.md")
	require.NoError(t, err)
	for _, statement := range []string{createPayments, listUnsettled, settlePayment} {
		assert.Contains(t, string(page), "```sql\n"+statement+"\n```")
	}
}

func TestAPaymentThatFailsAfterItsCharge(t *testing.T) {
	for name, failure := range map[string]struct {
		begin afterCharge
		end   func(*paymentReplica)
	}{
		"a timeout": {timesOut, func(*paymentReplica) {}},
		"a refused write": {func(_ context.Context, r *paymentReplica, _ string) error {
			r.exec("ALTER TABLE payments ADD CONSTRAINT refuse CHECK (status = 'pending')")
			return nil
		}, func(r *paymentReplica) { r.exec("ALTER TABLE payments DROP CONSTRAINT refuse") }},
		"an outage of the database": {losesTheDatabase, func(r *paymentReplica) { r.proxy.Restore() }},
		// The database never hears of the replica again, and the claim's lease ends.
		"a crash": {losesTheDatabase, func(r *paymentReplica) { r.exec("UPDATE idem_claims SET expires_at = now() WHERE NOT done") }},
	} {
		fail := func(t *testing.T) (other *paymentReplica) {
			p := newPaymentRig(t)
			first := p.replica(failure.begin)
			require.Equal(t, http.StatusBadGateway, first.pay("cents=500").Code)
			failure.end(first)
			p.requireBooks("pending")
			return p.replica(nil)
		}
		t.Run(name+", and then retries", func(t *testing.T) {
			r := fail(t)
			require.Equal(t, http.StatusUnprocessableEntity, r.pay("cents=900").Code)
			require.Equal(t, http.StatusUnprocessableEntity, r.pay("cents=500&card=another").Code)
			r.requireStatus("cents=500", "paid")
			r.requireBooks("paid")
		})
		t.Run(name+", and no retry", func(t *testing.T) {
			r := fail(t)
			require.EqualValues(t, 1, r.runJob("paid"))
			r.requireBooks("paid")
			require.Empty(t, r.column(listUnsettled))

			r.requireStatus("cents=500", "paid")
			require.Equal(t, 1, r.calls, "the provider may have forgotten the key of a late retry")
		})
	}
}

func TestAPaymentOutlastsItsClientAndItsDuplicatesWait(t *testing.T) {
	p := newPaymentRig(t)
	other := p.replica(nil)
	client, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	duplicates := make(chan int, 4)
	first := p.replica(func(ctx context.Context, r *paymentReplica, _ string) error {
		hangUp()
		for _, replica := range []*paymentReplica{r, r, other, other} {
			go func() { duplicates <- replica.send(t.Context(), "north", "cents=500").Code }()
		}
		return ctx.Err()
	})
	require.Equal(t, http.StatusOK, first.send(client, "north", "cents=500").Code)
	for range cap(duplicates) {
		assert.Contains(t, []int{http.StatusOK, http.StatusConflict}, testkit.Receive(t, "a duplicate's status", duplicates))
	}
	other.requireStatus("cents=500", "paid")
	p.requireBooks("paid")
	require.Equal(t, 1, p.calls)
}

func TestADeclinedPaymentIsReplayed(t *testing.T) {
	r := newPaymentRig(t).replica(nil)
	r.requireStatus("cents=13", "declined")
	require.Equal(t, "true", r.pay("cents=13").Header().Get("Idempotent-Replayed"))
	require.Equal(t, []string{"declined"}, r.column("SELECT status FROM payments"))
	require.Equal(t, 1, r.calls)
}

func TestNoPaymentIsChargedWithoutItsRow(t *testing.T) {
	r := newPaymentRig(t).replica(nil)
	require.Equal(t, http.StatusBadRequest, r.send(t.Context(), "south", "cents=0").Code)
	r.exec("ALTER TABLE payments ADD CHECK (false)")
	require.Equal(t, http.StatusBadGateway, r.pay("cents=500").Code)
	require.Zero(t, r.calls)
}

func TestEachTenantsPaymentIsChargedAndRecorded(t *testing.T) {
	r := newPaymentRig(t).replica(nil)
	for _, tenant := range []string{"north", "south"} {
		require.Equal(t, http.StatusOK, r.send(t.Context(), tenant, "cents=500").Code)
	}
	require.ElementsMatch(t, []string{"north/ann", "south/ann"}, r.column("SELECT owner FROM payments WHERE status = 'paid'"))
	require.Len(t, r.charges, 2)
}

func TestAPaymentsRowOutlastsItsKey(t *testing.T) {
	r := newPaymentRig(t).replica(nil)
	r.requireStatus("cents=500", "paid")
	r.forgetKeys()
	r.requireStatus("cents=500", "paid")
	r.forgetKeys()
	require.Equal(t, http.StatusUnprocessableEntity, r.pay("cents=900").Code)
	r.requireBooks("paid")
	require.Equal(t, 1, r.calls)
}

func TestTheJobWaitsADayForAPaymentsLateCharge(t *testing.T) {
	for _, refusal := range []string{"failed", "declined"} {
		t.Run(refusal, func(t *testing.T) {
			r := newPaymentRig(t).replica(timesOut)
			require.Equal(t, http.StatusBadGateway, r.pay("cents=500").Code)
			r.pass(23 * time.Hour)
			require.Zero(t, r.runJob(refusal), "the client would take a new key")
			require.EqualValues(t, 1, r.runJob("paid"), "only a changed row is shipped")
			r.requireStatus("cents=500", "paid")
			r.requireBooks("paid")
		})
	}
}

// The provider has charged, but replays an error until it forgets the key.
func TestTheJobSettlesAPaymentWhoseClientKeepsRetrying(t *testing.T) {
	for _, status := range []string{"paid", "processing"} {
		t.Run(status, func(t *testing.T) {
			r := newPaymentRig(t).replica(timesOut)
			for range 3 {
				r.pass(4 * time.Minute)
				require.Equal(t, http.StatusBadGateway, r.pay("cents=500").Code)
			}
			r.runJob(status)
			r.requireStatus("cents=500", status)
			require.Equal(t, 3, r.calls, "a further call could charge again")
		})
	}
}

// The job has asked the provider just before the retry's charge.
func TestTheJobDoesNotFailAPaymentThatARetryCharges(t *testing.T) {
	p := newPaymentRig(t)
	require.Equal(t, http.StatusBadGateway, p.replica(timesOut).pay("cents=500").Code)
	clear(p.charges) // the first call never arrived
	p.pass(24 * time.Hour)
	p.replica(func(_ context.Context, _ *paymentReplica, key string) error {
		assert.Zero(t, p.exec(settlePayment, key, "failed"))
		return nil
	}).requireStatus("cents=500", "paid")
	p.requireBooks("paid")
}

func TestAPaymentThatTheJobHasFailedIsNotCharged(t *testing.T) {
	p := newPaymentRig(t)
	require.Equal(t, http.StatusBadGateway, p.replica(timesOut).pay("cents=500").Code)
	clear(p.charges) // the first call never arrived
	p.pass(24 * time.Hour)
	p.runJob("failed")
	p.replica(nil).requireStatus("cents=500", "failed")
	require.Empty(t, p.charges)
}

func TestNeitherAPaymentsHandlerNorTheJobOverwritesAWebhooksStatus(t *testing.T) {
	p := newPaymentRig(t)
	p.replica(func(_ context.Context, _ *paymentReplica, key string) error {
		p.exec("UPDATE payments SET status = 'refunded' WHERE id = $1", key)
		return nil
	}).requireStatus("cents=500", "paid")
	p.requireBooks("refunded")
	p.pass(24 * time.Hour)
	p.exec(settlePayment, p.column("SELECT id FROM payments")[0], "paid")
	p.requireBooks("refunded")
}
