package pgstore_test

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore/pgstore"
)

// This is the code for pgx of docs/transaction.md, which recipes_transaction_test.go runs.

func withTx(ctx context.Context, pool *pgxpool.Pool, fn func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, pgstore.DB(ctx, pool), fn)
}
