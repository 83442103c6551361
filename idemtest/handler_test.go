package idemtest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// reportingTest is a test that only writes its failures down.
type reportingTest struct {
	testing.TB
	report strings.Builder
}

func (r *reportingTest) Errorf(format string, args ...any) {
	fmt.Fprintf(&r.report, format+"\n", args...)
}
func (r *reportingTest) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

// TestHandler reports a write that survives the failed commit, and a count that misses the handler's writes.
func TestTestHandler(t *testing.T) {
	type delivery = *idem.AutoAck[string]
	var rows int
	right := func(ctx context.Context, _ delivery) error {
		AfterCommit(ctx, func(context.Context) { rows++ })
		return nil
	}
	db := NewDB() // for all cases, which have the same message
	forgetful := runnerFunc(func(ctx context.Context, _ idemstore.Claim, keep time.Duration, do work) (*idemstore.Record, error) {
		return db.Run(ctx, idemstore.Claim{}, keep, do)
	})

	for _, tt := range []struct {
		name   string
		runner idemstore.Runner
		id     string
		handle func(context.Context, delivery) error
		want   string // in the report; empty if there is none
	}{
		{"right", db, "m1", right, ""},
		{"right again", db, "m1", right, ""},
		{"returns BatchErrors", db, "m1", func(ctx context.Context, d delivery) error { return idem.BatchErrors{right(ctx, d)} }, ""},
		{"returns Ack", db, "m1", func(ctx context.Context, d delivery) error { return idem.WithOutcome(right(ctx, d), idem.Ack) }, ""},
		{"fails by BatchErrors", db, "m1", func(context.Context, delivery) error { return idem.BatchErrors{errWork} }, errWork.Error()},
		{"drops its context", db, "m1", func(_ context.Context, d delivery) error { return right(context.Background(), d) }, "changed the count by 2"},
		{"upserts outside", db, "m1", func(context.Context, delivery) error { rows = 8; return nil }, "outside its transaction"},
		{"writes one of two rows outside", db, "m1", func(ctx context.Context, d delivery) error { rows++; return right(ctx, d) }, "outside its transaction"},
		{"acks", db, "m1", func(ctx context.Context, d delivery) error { return errors.Join(right(ctx, d), d.Ack(ctx)) }, "acked"},
		{"writes nothing", db, "m1", func(context.Context, delivery) error { return nil }, "count is still 7"},
		{"fails", db, "m1", func(context.Context, delivery) error { return errWork }, errWork.Error()},
		{"message without an id", db, "", right, "needs an id"},
		{"runner that forgets", forgetful, "m1", right, "the duplicate changed the count by 1"},
		{"no runner", nil, "m1", right, "one of them is nil"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			rows = 7
			r := &reportingTest{TB: t}
			together(1, func() { TestHandler(r, tt.runner, tt.handle, NewDelivery(tt.id, "tea"), func() int { return rows }) })
			if tt.want == "" {
				assert.Empty(t, r.report.String())
			}
			assert.Contains(t, r.report.String(), tt.want)
		})
	}
}
