package pgstore_test

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore/pgstore"
)

// This is the code for pgx of docs/transaction.md, which recipes_transaction_test.go runs.

func withTx(ctx context.Context, pool *pgxpool.Pool, fn func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, pgstore.DB(ctx, pool), fn)
}

func ExampleTracer() {
	ctx := context.Background()
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	config.ConnConfig.Tracer = pgstore.Tracer() // beside another: multitracer.New(yours, pgstore.Tracer())
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
}

// A repository keeps db in place of the pool, as sqlc's Queries does.
func ExampleContextDB() {
	db := pgstore.ContextDB(pool)
	saveBill := func(ctx context.Context, tenant string) error {
		_, err := db.Exec(ctx, `INSERT INTO bills (tenant) VALUES ($1)`, tenant)
		return err
	}
	// This call commits alone. With a handler's context, it would be in the handler's transaction.
	if err := saveBill(context.Background(), "acme"); err != nil {
		log.Fatal(err)
	}
}
