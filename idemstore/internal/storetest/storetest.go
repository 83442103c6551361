// Package storetest keeps real deadlines out of the tests of stores, so that they pass on a machine
// that stalls.
package storetest

import (
	"context"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// Context returns the test's context with a deadline that only detects a hang.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	t.Cleanup(cancel)
	return ctx
}

// WithExpiry returns a context whose deadline is exceeded when expire is called, and only then.
func WithExpiry(parent context.Context) (ctx context.Context, expire func()) {
	ended, cancel := context.WithCancel(context.Background())
	return expiring{Context: context.WithoutCancel(parent), ended: ended}, cancel
}

type expiring struct {
	context.Context
	ended context.Context
}

func (c expiring) Done() <-chan struct{} { return c.ended.Done() }

func (c expiring) Err() error {
	if c.ended.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// Patient returns a store whose calls outlast the short deadlines of a guard and of ClaimFirst.
func Patient(s idemstore.Store) idemstore.Store { return patient{s} }

type patient struct{ idemstore.Store }

func extend(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), testkit.Patience)
}

func (s patient) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	ctx, cancel := extend(ctx)
	defer cancel()
	return s.Store.Claim(ctx, c, lease)
}

func (s patient) Renew(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	ctx, cancel := extend(ctx)
	defer cancel()
	return s.Store.Renew(ctx, c, lease)
}

func (s patient) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	ctx, cancel := extend(ctx)
	defer cancel()
	return s.Store.Complete(ctx, c, result, keep)
}

func (s patient) Release(ctx context.Context, c idemstore.Claim) error {
	ctx, cancel := extend(ctx)
	defer cancel()
	return s.Store.Release(ctx, c)
}

func (s patient) Lookup(ctx context.Context, id idemstore.ID) (idemstore.Record, bool, error) {
	ctx, cancel := extend(ctx)
	defer cancel()
	return s.Store.Lookup(ctx, id)
}
