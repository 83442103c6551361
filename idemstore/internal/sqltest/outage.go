package sqltest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// receive gives a message to an Inbox that has one attempt, and returns how that ends. The handler
// calls fail in its first ten runs, and then pays.
func (s *Subject) receive(id string, fail func(context.Context) error) string {
	runs := 0
	event := inboxtest.Receive(idemstore.Inbox(s.Runner, "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
		if runs++; runs <= 10 {
			return fail(ctx)
		}
		return s.pay(ctx)
	}), id, nil)
	return fmt.Sprint(event, " in run ", runs)
}

// outlastIdleTimeout returns when PostgreSQL has ended the transaction of ctx.
func (s *Subject) outlastIdleTimeout(ctx context.Context, t *testing.T) {
	name := testkit.Name()
	wantError(t, s.Exec(ctx, "SET LOCAL application_name = '"+name+"'"), nil)
	wantError(t, s.Exec(ctx, "SET LOCAL idle_in_transaction_session_timeout = 20"), nil)
	testkit.Eventually(t, "the session ends", func() bool { return s.Count("pg_stat_activity WHERE application_name = '"+name+"'") == 0 })
}

// checkMessageThatCostsItsConnection: the connection says whether it is lost, not the work's error.
func (s *Subject) checkMessageThatCostsItsConnection(t *testing.T) {
	if s.Proxy == nil {
		t.Skip("there is no connection to lose")
	}
	handlers := map[string]func(context.Context) error{
		"the driver's error": func(ctx context.Context) error { s.Proxy.Cut(); return s.pay(ctx) },
		"its own error":      func(context.Context) error { s.Proxy.Cut(); return errWork },
		"no error":           func(context.Context) error { s.Proxy.Cut(); return nil },
	}
	if s.Dialect == "PostgreSQL" {
		handlers["too slow"] = func(ctx context.Context) error { s.outlastIdleTimeout(ctx, t); return nil }
	}
	for name, handler := range handlers {
		want(t, name, s.receive(name, handler), "rejected in run 3")
		want(t, name+", without an id", s.receive("", handler), "rejected in run 3")
	}
}

// checkTriggerRefusesCommit: a refused commit is not an unknown one.
func (s *Subject) checkTriggerRefusesCommit(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("there are no deferred triggers")
	}
	s.script(t, "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE SQLSTATE 'U0001'; END$$",
		"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON payments INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse()")
	if err := s.run(t.Context(), "k", s.pay); errors.Is(err, idemstore.ErrUnknown) {
		t.Fatalf("the error is %v, want the trigger's alone", err)
	}
	want(t, "message", s.receive("m", s.pay), "rejected in run 1")
}

func (s *Subject) checkConflictsUseNoAttempt(t *testing.T) {
	conflict, ok := map[string]string{
		"PostgreSQL": "DO $$BEGIN RAISE serialization_failure; END$$",
		"MySQL":      "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213",
	}[s.Dialect]
	if !ok {
		t.Skip("there is one writer at a time")
	}
	want(t, "message", s.receive("m", func(ctx context.Context) error { return s.Exec(ctx, conflict) }), "handled in run 11")
}

func (s *Subject) checkLockTimeoutsUseNoAttempt(t *testing.T) {
	if s.Dialect == "SQLite" {
		t.Skip("the claim takes the only lock")
	}
	s.script(t, "CREATE TABLE accounts (id int PRIMARY KEY)", "INSERT INTO accounts VALUES (1)")
	defer s.hold(t, "DELETE FROM accounts")()
	want(t, "message", s.receive("m", func(ctx context.Context) error { return s.Exec(ctx, "SELECT 1 FROM accounts FOR UPDATE NOWAIT") }), "handled in run 11")
}

func (s *Subject) checkMissingOutboxUsesNoAttempt(t *testing.T) {
	want(t, "Enqueue's error", s.receive("a", s.Enqueue), "handled in run 11")
	want(t, "its own error", s.receive("b", func(ctx context.Context) error { _ = s.Enqueue(ctx); return errWork }), "handled in run 11")
	if s.Dialect == "PostgreSQL" {
		want(t, "Enqueue after the handler's failure", s.receive("c", func(ctx context.Context) error {
			_ = s.Exec(ctx, "SELECT 1 / 0")
			return s.Enqueue(ctx)
		}), "rejected in run 1")
	}
}

// demote makes four pooled connections read-only. New ones can write.
func (s *Subject) demote(t *testing.T) {
	statement, ok := map[string]string{
		"PostgreSQL": "SET default_transaction_read_only = on",
		"MySQL":      "SET SESSION TRANSACTION READ ONLY",
	}[s.Dialect]
	if !ok {
		t.Skip("there is no failover")
	}
	const conns = 4
	var connected sync.WaitGroup
	connected.Add(conns)
	errs := make(chan error, conns)
	for range conns {
		go func() {
			arrive := sync.OnceFunc(connected.Done)
			defer arrive()
			errs <- s.run(t.Context(), "", func(ctx context.Context) error {
				arrive()
				connected.Wait()
				return s.Exec(ctx, statement)
			})
		}()
	}
	for range conns {
		wantError(t, <-errs, nil)
	}
}

func (s *Subject) checkReadOnlyConnectionsAreDiscarded(t *testing.T) {
	s.demote(t)
	claim := idemstore.Claim{ID: idemstore.NewID("k")}
	_, err := s.Store.Claim(t.Context(), claim, time.Hour)
	if err != nil {
		// A call tries each idle connection, so it can miss the one that the deletion of expired claims
		// has borrowed. Two calls that discard only one each still fail.
		_, err = s.Store.Claim(t.Context(), claim, time.Hour)
	}
	wantError(t, err, nil)
	for i, id := range []string{"m", ""} {
		s.demote(t)
		s.receive(id, s.pay)
		want(t, "payments", s.Count("payments"), i+1)
	}
}

// checkHandlerMakesItselfReadOnly needs a pool without read-only connections, each of which may
// excuse one more run. Those of demote can stay in lib/pq's pool, since it sends BEGIN READ WRITE.
func (s *Subject) checkHandlerMakesItselfReadOnly(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("a transaction that has begun can't become read-only")
	}
	want(t, "message", s.receive("", func(ctx context.Context) error {
		return errors.Join(s.Exec(ctx, "SET TRANSACTION READ ONLY"), s.pay(ctx))
	}), "rejected in run 3")
}

// CheckReadOnlyDatabase needs a Subject whose new connections are read-only too. A message without
// an id has no claim that would fail before its handler.
func (s *Subject) CheckReadOnlyDatabase(t *testing.T) {
	runs := 0
	want(t, "message", s.receive("", func(ctx context.Context) error {
		if runs++; runs <= 3 {
			return s.pay(ctx)
		}
		return nil
	}), "handled in run 4")
}

// checkRollbackIsNotReported: ClaimFirst runs work again whose transaction the server has ended.
func (s *Subject) checkRollbackIsNotReported(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("there is no idle timeout")
	}
	outer := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	for _, end := range []error{idemstore.ErrUnavailable, nil} {
		_, err := idemstore.Once(t.Context(), outer, idemstore.Claim{ID: idemstore.NewID("k")}, time.Hour, func(ctx context.Context) (int, error) {
			return 0, s.run(ctx, "", func(ctx context.Context) error {
				err := s.pay(ctx)
				if end != nil {
					s.outlastIdleTimeout(ctx, t)
				}
				return err
			})
		})
		wantError(t, err, end)
	}
	want(t, "payments", s.Count("payments"), 1)
}

// checkSilentClaim: the caller doesn't have to wait for the store's timeout.
func (s *Subject) checkSilentClaim(t *testing.T) {
	if s.Proxy == nil {
		t.Skip("there is no connection to lose")
	}
	defer s.Proxy.Cut()
	silent := s.Proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, []byte("INSERT INTO")) }, testproxy.SilenceRequest)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.run(ctx, "k", s.pay) }()
	<-silent
	cancel()
	wantError(t, testkit.Receive(t, "Run ends with its context", done), context.Canceled)
	testkit.Eventually(t, "the retry succeeds", func() bool { return s.run(t.Context(), "k", s.pay) == nil })
	want(t, "payments", s.Count("payments"), 1)
}
