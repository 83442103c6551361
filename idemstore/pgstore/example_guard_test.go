package pgstore_test

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// A guard that all replicas share, for work that no transaction covers.
func Example_sharedGuard() {
	ctx := context.Background()
	guardPool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}

	store := pgstore.New(guardPool)
	if err := store.Migrate(ctx); err != nil { // creates its table
		log.Fatal(err)
	}
	guard, err := idemstore.NewGuard(store, "billing", idemstore.FailClosed())
	if err != nil {
		log.Fatal(err)
	}

	_, err = idem.Do(ctx, guard, idem.IDAt("order-17-placed", "orders"), func(context.Context) error {
		log.Print("sending the receipt")
		return nil
	})
	if err != nil {
		log.Print(err)
	}
}
