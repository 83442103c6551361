package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/examples/connect/refundpb"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// fixture is the service on a schema of its own, and a gRPC client of it.
type fixture struct {
	*testing.T
	pool   *pgxpool.Pool
	runner idemstore.Runner
	client refundpb.RefundServiceClient
}

func newFixture(t *testing.T) fixture {
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := newService(t.Context(), pool, pgstore.New(pool, pgstore.WithSchema(schema)))
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { assert.NoError(t, serve(t.Context(), listener, s)) })
	t.Cleanup(serving.Wait)

	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	client := refundpb.NewRefundServiceClient(&http.Client{Transport: transport}, "http://"+listener.Addr().String(), connect.WithGRPC())
	return fixture{T: t, pool: pool, runner: s.runner, client: client}
}

func (f fixture) refund(caller, requestID string, cents int64) (refundID int64, err error) {
	ctx, call := connect.NewClientContext(f.Context())
	call.RequestHeader().Set("X-Caller", caller)
	response, err := f.client.Refund(ctx, &refundpb.RefundRequest{RequestId: requestID, PaymentId: "p1", Cents: cents})
	return response.GetRefundId(), err
}

func (f fixture) mustRefund(caller, requestID string) int64 {
	id, err := f.refund(caller, requestID, 500)
	require.NoError(f, err)
	return id
}

func (f fixture) exec(sql string) {
	_, err := f.pool.Exec(f.Context(), sql)
	require.NoError(f, err)
}

func (f fixture) requireRefunds(want int) {
	var n int
	require.NoError(f, f.pool.QueryRow(f.Context(), "SELECT count(*) FROM example_refunds").Scan(&n))
	require.Equal(f, want, n)
}

func TestARetryGetsTheFirstResponse(t *testing.T) {
	f := newFixture(t)
	first := f.mustRefund("shop", "r1")
	require.Equal(t, first, f.mustRefund("shop", "r1"))
	require.NotEqual(t, first, f.mustRefund("shop", "r2"))
	require.NotEqual(t, first, f.mustRefund("another shop", "r1"))
	f.requireRefunds(3)
}

func TestBadRequestsChangeNothing(t *testing.T) {
	f := newFixture(t)
	f.mustRefund("shop", "r1")
	for name, c := range map[string]struct {
		caller, requestID string
		cents             int64
		want              connect.Code
	}{
		"no caller":       {"", "r2", 500, connect.CodeUnauthenticated},
		"no request id":   {"shop", "", 500, connect.CodeInvalidArgument},
		"no amount":       {"shop", "r2", 0, connect.CodeInvalidArgument},
		"other arguments": {"shop", "r1", 600, connect.CodeInvalidArgument},
	} {
		_, err := f.refund(c.caller, c.requestID, c.cents)
		require.Equal(t, c.want, connect.CodeOf(err), name)
	}
	f.requireRefunds(1)
}

func TestAFailureIsNotStored(t *testing.T) {
	f := newFixture(t)
	f.exec("ALTER TABLE example_refunds ADD CONSTRAINT secret CHECK (false)")
	_, err := f.refund("shop", "r1", 500)
	require.Equal(t, connect.CodeInternal, connect.CodeOf(err))
	require.NotContains(t, err.Error(), "secret")
	require.ErrorContains(t, err, "retry only with the same request_id")

	f.exec("ALTER TABLE example_refunds DROP CONSTRAINT secret")
	f.mustRefund("shop", "r1")
	f.requireRefunds(1)
}

func TestAConcurrentRetryIsAborted(t *testing.T) {
	f := newFixture(t)
	blocker, err := f.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = blocker.Rollback(t.Context()) }()
	_, err = blocker.Exec(t.Context(), "LOCK TABLE example_refunds")
	require.NoError(t, err)

	results := make(chan error, 2)
	for range 2 { // one gets the claim, and waits for the table
		go func() {
			_, err := f.refund("shop", "r1", 500)
			results <- err
		}()
	}
	require.Equal(t, connect.CodeAborted, connect.CodeOf(<-results))
	require.NoError(t, blocker.Rollback(t.Context()))
	require.NoError(t, <-results)
	f.requireRefunds(1)
}

// givingUp is a Runner whose client gives up as the work begins.
type givingUp struct {
	idemstore.Runner
	giveUp func()
}

func (r givingUp) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.Runner.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		r.giveUp()
		return work(ctx)
	})
}

func TestTheWorkOutlastsItsClient(t *testing.T) {
	f := newFixture(t)
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	_, handler := refundpb.NewRefundServiceHandler(&service{pool: f.pool, runner: givingUp{f.runner, giveUp}})
	request := httptest.NewRequestWithContext(ctx, http.MethodPost, refundpb.RefundServiceRefundProcedure,
		strings.NewReader(`{"requestId":"r1","paymentId":"p1","cents":500}`))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-Caller", "shop")
	handler.ServeHTTP(httptest.NewRecorder(), request)
	f.requireRefunds(1)

	require.Equal(t, int64(1), f.mustRefund("shop", "r1"))
	f.requireRefunds(1)
}

func TestStatusOfWrappedErrors(t *testing.T) {
	refusal := connect.NewError(connect.CodeNotFound, errors.New("no such payment"))
	for err, want := range map[error]connect.Code{
		fmt.Errorf("work: %w", refusal):                                 connect.CodeNotFound,
		errors.Join(idemstore.ErrKept, refusal):                         connect.CodeFailedPrecondition,
		errors.Join(idemstore.ErrKept, context.DeadlineExceeded):        connect.CodeFailedPrecondition,
		errors.Join(idemstore.ErrUnavailable, context.DeadlineExceeded): connect.CodeUnavailable,
		errors.Join(idemstore.ErrUnknown, net.ErrClosed):                connect.CodeUnavailable,
		fmt.Errorf("insert: %w", context.DeadlineExceeded):              connect.CodeDeadlineExceeded,
	} {
		require.Equal(t, want, statusOf(t.Context(), err).Code(), err)
	}
}
