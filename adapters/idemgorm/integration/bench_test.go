package idemgorm_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/idem-go/idem/idemstore/sqlstore"
)

// BenchmarkPlugin reports the rate of a read and a write with the plugin, divided by that without it.
// The two take turns on one pool, so that the machine's noise hits both.
func BenchmarkPlugin(b *testing.B) {
	for _, skip := range []bool{true, false} {
		s := onPostgres.newService(b, gorm.Config{SkipDefaultTransaction: skip})
		c := call{service: s, id: s.seed(b, "account", 1)[0]}
		plain, err := gorm.Open(postgres.New(postgres.Config{Conn: s.db}), &gorm.Config{SkipDefaultTransaction: skip, Logger: logger.Discard})
		require.NoError(b, err)
		withPlugin := func(ctx context.Context) error { return c.debit(s.orm.WithContext(ctx), "a") }
		messages := 0
		inInbox := func(w work) work {
			return func(ctx context.Context) error {
				messages++
				return s.do(ctx, nil, fmt.Sprint(messages), w)
			}
		}

		b.Run(fmt.Sprint("Inbox/SkipDefaultTransaction=", skip), func(b *testing.B) {
			compare(b, inInbox(withPlugin), inInbox(func(ctx context.Context) error {
				orm := plain.WithContext(ctx)
				orm.Statement.ConnPool, _ = sqlstore.TxFrom(ctx, s.db)
				return c.debit(orm, "a")
			}))
		})
		b.Run(fmt.Sprint("Outside/SkipDefaultTransaction=", skip), func(b *testing.B) {
			compare(b, withPlugin, func(ctx context.Context) error { return c.debit(plain.WithContext(ctx), "a") })
		})
	}
}

// compare reports the ratio of the medians, which a pause of the machine doesn't move.
func compare(b *testing.B, with, without work) {
	var took [2][]time.Duration
	for round := 0; b.Loop(); round++ {
		for turn := range 2 {
			side := (round + turn) % 2
			start := time.Now()
			require.NoError(b, []work{with, without}[side](b.Context()))
			took[side] = append(took[side], time.Since(start))
		}
	}
	slices.Sort(took[0])
	slices.Sort(took[1])
	b.ReportMetric(float64(took[1][b.N/2])/float64(took[0][b.N/2]), "with/without")
}
