package billing

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// panickingEnqueuer fails debit after it has written the account.
type panickingEnqueuer struct{ calls int }

func (e *panickingEnqueuer) Enqueue(context.Context, ...idemoutbox.Message) error {
	e.calls++
	panic("a bug")
}

func TestAPanicIsAFailedAttempt(t *testing.T) {
	ctx := t.Context()
	schema, databaseURL := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(ctx, databaseURL)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(ctx, `CREATE TABLE accounts (name text PRIMARY KEY, owed bigint NOT NULL)`)
	require.NoError(t, err)
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	require.NoError(t, store.Migrate(ctx))

	var letters []idemoutbox.Message
	events := &panickingEnqueuer{}
	s := &service{pool: pool, runner: store.InTx(pgx.TxOptions{}), events: events}
	s.publisher = Publisher(func(_ context.Context, m idemoutbox.Message) error {
		letters = append(letters, m)
		return nil
	})
	r := Record{Topic: "orders", Value: []byte(`{"account":"ann","cents":5}`), Headers: map[string]string{"id": "a"}}
	require.NotPanics(t, func() { require.True(t, s.handle(ctx, r)) })

	require.Equal(t, maxAttempts, events.calls)
	require.Len(t, letters, 1)
	require.Contains(t, letters[0].Headers["idem-error"], "a bug")
	var accounts int
	require.NoError(t, pool.QueryRow(ctx, `SELECT count(*) FROM accounts`).Scan(&accounts))
	require.Zero(t, accounts)
}
