package routers

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/idempotency"
	fiberrecover "github.com/gofiber/fiber/v3/middleware/recover"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// Each cell of the table in idemfiber's README says what that middleware does.
func TestOwnMiddlewareOfFiberComparesAsTheREADMESays(t *testing.T) {
	readme, err := os.ReadFile("../../adapters/idemfiber/README.md")
	require.NoError(t, err)
	_, table, found := strings.Cut(string(readme), "| two replicas on PostgreSQL | Fiber's own, by default | idemfiber |\n|---|---|---|\n")
	require.True(t, found, "the README lacks the table")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(strings.TrimSpace(table), "\n")
	require.Len(t, rows, len(ownRows))

	for _, row := range rows {
		cells := strings.Split(strings.Trim(row, "| "), " | ")
		require.Len(t, cells, 3)
		require.Contains(t, ownRows, cells[0])
		for i, column := range []string{"Fiber", "idemfiber"} {
			for _, observe := range ownRows[cells[0]] {
				t.Run(cells[0]+"/"+column, func(t *testing.T) {
					s := &ownService{t: t, withIdem: column == "idemfiber"}
					s.pool, s.store = openDatabase(t)
					s.replicas = [2]*fiber.App{s.newReplica(), s.newReplica()}
					assert.Equal(t, cells[1+i], observe(s))
				})
			}
		}
	}
}

// ownRows has the experiments of each row, which describe what they see in the table's words. A retry goes
// to the replica of the first request while that lives, since by default Fiber's replicas share no responses.
var ownRows = map[string][]func(*ownService) string{
	"another body under the key": {func(s *ownService) string {
		first, second := s.post(0, "ann", "5"), s.post(0, "ann", "7")
		require.Equal(s.t, http.StatusCreated, first.status)
		require.Equal(s.t, "1 payment", s.payments())
		if second == first {
			return "the first response"
		}
		return fmt.Sprint(second.status)
	}},
	"another user's key": {func(s *ownService) string {
		first, second := s.post(0, "ann", "5"), s.post(0, "bob", "5")
		require.Equal(s.t, http.StatusCreated, first.status)
		switch payments := s.payments(); {
		case second == first && payments == "1 payment":
			return "the first user's response"
		case second == ownResponse{http.StatusCreated, "call 2: bob pays 5"} && payments == "2 payments":
			return "runs"
		}
		return fmt.Sprint(second)
	}},
	"the handler writes 503": {func(s *ownService) string {
		s.endFirstCall = func(c fiber.Ctx) error { return c.SendStatus(http.StatusServiceUnavailable) }
		first := s.post(0, "ann", "5")
		require.Equal(s.t, http.StatusServiceUnavailable, first.status)
		left, second := s.payments(), s.post(0, "ann", "5")
		switch {
		case second == first && s.calls.Load() == 1:
			return "replayed"
		case left == "0 payments" && second.status == http.StatusCreated:
			return "rolled back"
		}
		return fmt.Sprint(left, second)
	}},
	"an error or a crash, then a retry": {
		func(s *ownService) string {
			s.endFirstCall = func(fiber.Ctx) error { return errors.New("the receipt failed") }
			require.Equal(s.t, http.StatusInternalServerError, s.post(0, "ann", "5").status)
			require.Equal(s.t, http.StatusCreated, s.post(0, "ann", "5").status)
			return s.payments()
		},
		func(s *ownService) string {
			s.endFirstCall = func(fiber.Ctx) error { panic("crash") }
			require.Equal(s.t, http.StatusInternalServerError, s.post(0, "ann", "5").status)
			s.replicas[0] = s.newReplica()
			require.Equal(s.t, http.StatusCreated, s.post(0, "ann", "5").status)
			return s.payments()
		},
	},
	"20 at once on two replicas": {func(s *ownService) string {
		const requests = 20
		s.arrived = make(chan struct{}, requests)
		s.endFirstCall = func(c fiber.Ctx) error {
			for range requests {
				<-s.arrived
			}
			return c.SendStatus(http.StatusCreated)
		}
		var clients sync.WaitGroup
		for i := range requests {
			clients.Go(func() { assert.Equal(s.t, http.StatusCreated, s.post(i%2, "ann", "5").status) })
		}
		clients.Wait()
		return s.payments()
	}},
}

// ownService has the same handler behind either middleware.
type ownService struct {
	t        *testing.T
	withIdem bool
	pool     *pgxpool.Pool
	store    *pgstore.Store
	replicas [2]*fiber.App
	calls    atomic.Int64

	endFirstCall fiber.Handler // if set, it follows the first payment
	arrived      chan struct{} // if set, it gets a value for each request that reaches a replica
}

func (s *ownService) newReplica() *fiber.App {
	app := fiber.New()
	app.Use(fiberrecover.New(), func(c fiber.Ctx) error {
		if s.arrived != nil {
			s.arrived <- struct{}{}
		}
		return c.Next()
	})
	if !s.withIdem {
		app.Post("/payments", idempotency.New(), s.pay)
		return app
	}
	endpoint, err := idemhttp.New(s.store.InTx(pgx.TxOptions{}), "pay", idemhttp.Policy{
		Scope:  func(r *http.Request) string { return r.Header.Get("User") },
		Header: idempotency.ConfigDefault.KeyHeader,
		Wait:   time.Hour, // so that a slow machine causes no 409
	})
	require.NoError(s.t, err)
	app.Post("/payments", idemfiber.Middleware[fiber.Ctx](endpoint), s.pay)
	return app
}

// pay writes in idem's transaction if there is one. Otherwise its payment commits at once.
func (s *ownService) pay(c fiber.Ctx) error {
	call := s.calls.Add(1)
	_, err := pgstore.DB(c.Context(), s.pool).Exec(c.Context(), "INSERT INTO payments (test) VALUES ('own')")
	assert.NoError(s.t, err)
	if call == 1 && s.endFirstCall != nil {
		return s.endFirstCall(c)
	}
	return c.Status(http.StatusCreated).SendString(fmt.Sprintf("call %d: %s pays %s", call, c.Get("User"), c.Body()))
}

type ownResponse struct {
	status int
	body   string
}

// post always sends the same key.
func (s *ownService) post(replica int, user, body string) ownResponse {
	r := httptest.NewRequest(http.MethodPost, "/payments", strings.NewReader(body))
	r.Header.Set(idempotency.ConfigDefault.KeyHeader, "8e03978e-40d5-43e8-bc93-6894a57f9324")
	r.Header.Set("User", user)
	response, err := s.replicas[replica].Test(r, fiber.TestConfig{Timeout: 0})
	if !assert.NoError(s.t, err) {
		return ownResponse{}
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	assert.NoError(s.t, err)
	return ownResponse{response.StatusCode, string(text)}
}

func (s *ownService) payments() string {
	var n int
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), "SELECT count(*) FROM payments WHERE test = 'own'").Scan(&n))
	if n == 1 {
		return "1 payment"
	}
	return fmt.Sprint(n, " payments")
}
