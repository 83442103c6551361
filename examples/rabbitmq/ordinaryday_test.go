package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The handler marks neither trouble as transient.
func TestREADMEsConsumerRejectsNothingOnAnOrdinaryDay(t *testing.T) {
	testkit.Slow(t) // it waits for real backoffs and timeouts
	const orders = 12
	for name, day := range map[string]struct{ failing, locked time.Duration }{
		"a plain error for 30 s":      {failing: 30 * time.Second},
		"a migration's lock for 70 s": {locked: 70 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			queue, ch := newQueue(t)
			_, dsn := testkit.PostgresSchema(t)
			pool, err := pgxpool.New(t.Context(), dsn+"&pool_max_conns=20&lock_timeout=5s")
			require.NoError(t, err)
			defer pool.Close()
			_, err = pool.Exec(t.Context(), `CREATE TABLE debits (name text)`)
			require.NoError(t, err)
			migration, err := pool.Begin(t.Context())
			require.NoError(t, err)
			defer func() { _ = migration.Rollback(t.Context()) }()
			_, err = migration.Exec(t.Context(), `ALTER TABLE debits ADD COLUMN note text`)
			require.NoError(t, err)
			require.NoError(t, publish(t.Context(), queue, orders))

			began := time.Now()
			debit := func(ctx context.Context, db pgstore.DBTX, body []byte) error {
				if time.Since(began) < day.failing {
					return errors.New("the standby doesn't have the account yet")
				}
				_, err := db.Exec(ctx, `INSERT INTO debits VALUES ($1)`, string(body))
				return err
			}
			stop := testkit.Start(t, func(ctx context.Context) error { return consumeAsInREADME(ctx, pool, queue, debit) })
			_, err = migration.Exec(t.Context(), `SELECT pg_sleep($1)`, day.locked.Seconds())
			require.NoError(t, err)
			require.NoError(t, migration.Commit(t.Context()))

			var debits int
			testkit.Eventually(t, "each order is debited, or one is rejected", func() bool {
				require.NoError(t, pool.QueryRow(t.Context(), `SELECT count(*) FROM debits`).Scan(&debits))
				return debits >= orders || count(t, ch, queue+".dead") > 0
			})
			require.NoError(t, stop())
			assert.Equal(t, orders, debits)
			assert.Zero(t, count(t, ch, queue+".dead"))
		})
	}
}
