package pgstore

import (
	"context"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore/internal/sqltest"
	"github.com/idem-go/idem/internal/testkit"
)

// logged is what the package has logged in all tests.
var logged testkit.Log

// sharedPool sets up and inspects the schemas of all apps, since a login costs more than most tests.
var sharedPool *pgxpool.Pool

func TestMain(m *testing.M) {
	sqltest.LimitParallel(3)
	slog.SetDefault(logged.Logger())
	var err error
	if sharedPool, err = pgxpool.New(context.Background(), testkit.Postgres.URL()); err != nil {
		panic(err)
	}
	m.Run()
}
