package routers

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
)

// Each client hangs up while the handler runs.
func TestTheManualsScopeAndDetach(t *testing.T) {
	pool, store := openDatabase(t)
	endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), "create-payment", idemhttp.Policy{Scope: tenantAndUser})
	require.NoError(t, err)
	var hangUp func()
	create := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hangUp()
		if _, err := pgstore.DB(r.Context(), pool).Exec(r.Context(), "INSERT INTO payments VALUES ('manual')"); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusCreated)
	}))
	paymentsAfter := func(h http.Handler, tenant string) (n int) {
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, caller{tenant, "ann"}))
		defer cancel()
		hangUp = cancel
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", "k1")
		h.ServeHTTP(httptest.NewRecorder(), r)
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT count(*) FROM payments WHERE test = 'manual'").Scan(&n))
		return n
	}
	assert.Zero(t, paymentsAfter(create, "north"), "the hang-up rolls back")
	detached := detach(create, testkit.Patience)
	assert.Equal(t, 1, paymentsAfter(detached, "south"))
	assert.Equal(t, 1, paymentsAfter(detached, "south"), "a retry is replayed")
	assert.Equal(t, 2, paymentsAfter(detached, "west"), "another tenant has its own keys")
}

func TestTheManualsCurlSession(t *testing.T) {
	testkit.Program(t, "curl")
	pool, err := pgxpool.New(t.Context(), testkit.PostgresDatabase(t))
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(t.Context(), "CREATE TABLE payments (number serial, cents int)")
	require.NoError(t, err)
	mux := http.NewServeMux()
	require.NoError(t, routePayments(t.Context(), mux, pool))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, _, _ := r.BasicAuth()
		mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, caller{"north", user})))
	}))
	defer server.Close()

	page, err := os.ReadFile("../../docs/http.md")
	require.NoError(t, err)
	steps := regexp.MustCompile("[$] (curl .*)localhost:8080(.*)\n([^`]+)").FindAllStringSubmatch(string(page), -1)
	require.Len(t, steps, 3)
	omitted := regexp.MustCompile(`(Date|Content-Length): .*\n|\r`)
	for _, step := range steps {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", step[1]+server.URL+step[2])
		cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // no proxy
		output, err := cmd.Output()
		require.NoError(t, err)
		assert.Equal(t, step[3], omitted.ReplaceAllString(string(output), ""))
	}
}

// postAs makes a request that has the same user and key for every tenant.
func postAs(ctx context.Context, h http.Handler, path, tenant, form string) *httptest.ResponseRecorder {
	ctx = context.WithValue(ctx, callerKey{}, caller{tenant, "ann"})
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader(form))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("Idempotency-Key", "k1")
	h.ServeHTTP(w, r)
	return w
}

func TestTheManualsProviderGetsOneKeyForEachTenant(t *testing.T) {
	calls := map[string]int{}
	for _, tenant := range []string{"north", "south"} {
		_, store := openDatabase(t)
		mux := http.NewServeMux()
		require.NoError(t, routeCharges(mux, store, func(_ context.Context, key string, _ *http.Request) (string, error) {
			if calls[key]++; calls[key] == 1 {
				return "", io.ErrUnexpectedEOF
			}
			assert.Equal(t, 2, calls[key], "a success is replayed without a call")
			return "paid", nil
		}))
		assert.Equal(t, http.StatusBadGateway, postAs(t.Context(), mux, "/charges", tenant, "cents=500").Code)
		assert.Equal(t, http.StatusUnprocessableEntity, postAs(t.Context(), mux, "/charges", tenant, "cents=900").Code)
		for range 2 {
			assert.Equal(t, http.StatusOK, postAs(t.Context(), mux, "/charges", tenant, "cents=500").Code)
		}
	}
	assert.Len(t, calls, 2)
}

// impatientCall is a call during which the client hangs up.
type impatientCall struct {
	calls  int
	hangUp context.CancelFunc
}

func (c *impatientCall) call(ctx context.Context) error {
	c.calls++
	c.hangUp()
	return ctx.Err()
}

func (c *impatientCall) post(t *testing.T, h http.Handler, path, tenant string) int {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.hangUp = cancel
	return postAs(ctx, h, path, tenant, "").Code
}

func TestTheManualsCallOutlastsAnImpatientClient(t *testing.T) {
	_, store := openDatabase(t)
	mux, c := http.NewServeMux(), new(impatientCall)
	require.NoError(t, routeCharges(mux, store, func(ctx context.Context, _ string, _ *http.Request) (string, error) {
		return "paid", c.call(ctx)
	}))
	for range 5 {
		assert.Equal(t, http.StatusOK, c.post(t, mux, "/charges", "north"))
	}
	assert.Equal(t, 1, c.calls)
}

// Each impatient request reaches another replica.
func TestTheManualsReplicasShareTheirKeysInRedis(t *testing.T) {
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	options.ContextTimeoutEnabled = true
	client := redis.NewClient(options)
	defer client.Close()
	testkit.Redis.Require(t, client.Ping(t.Context()).Err())
	tenant, c := testkit.Name(), new(impatientCall)
	for range 5 {
		mux := http.NewServeMux()
		calls, err := routeReceipts(t.Context(), mux, client, func(w http.ResponseWriter, r *http.Request) {
			if c.call(r.Context()) != nil {
				w.WriteHeader(http.StatusBadGateway)
				return
			}
			w.WriteHeader(http.StatusAccepted)
		})
		require.NoError(t, err)
		assert.Equal(t, http.StatusAccepted, c.post(t, mux, "/receipts", tenant))
		require.NoError(t, calls.Close(t.Context()))
	}
	assert.Equal(t, 1, c.calls)
	found, err := redisstore.New(client).Forget(t.Context(), idemstore.NewID("http", "send-receipt", tenant+"/ann", "k1"))
	require.NoError(t, err)
	assert.True(t, found)
}
