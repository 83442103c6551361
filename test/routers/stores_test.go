package routers

import (
	"context"
	"database/sql"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/idem-go/idem/adapters/idemgorm"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// backend is a store, and a way to insert a test's payment in its transaction.
type backend struct {
	store  idemstore.Store
	inTx   idemstore.Runner
	insert func(context.Context, *testing.T) error
}

// openBackends returns pgstore, sqlstore and idemgorm on one table of payments.
func openBackends(t *testing.T) (*pgxpool.Pool, map[string]backend) {
	pool, pgStore := openDatabase(t)
	db, err := sql.Open("pgx", pool.Config().ConnString())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	sqlStore := sqlstore.New(db, sqlstore.PostgreSQL, sqlstore.WithSchema(schemaOf(pool)))
	require.NoError(t, sqlStore.Migrate(t.Context()))
	orm, err := gorm.Open(postgres.New(postgres.Config{Conn: db}))
	require.NoError(t, err)
	require.NoError(t, orm.Use(idemgorm.Plugin{}))

	return pool, map[string]backend{
		"pgstore": {pgStore, pgStore.InTx(pgx.TxOptions{}), func(ctx context.Context, t *testing.T) error {
			return insertPayment(ctx, t, pool, false)
		}},
		"sqlstore": {sqlStore, sqlStore.InSQLTx(nil), func(ctx context.Context, t *testing.T) error {
			_, err := sqlstore.DB(ctx, db).ExecContext(ctx, "INSERT INTO payments VALUES ($1)", t.Name())
			return err
		}},
		"idemgorm": {sqlStore, sqlStore.InSQLTx(nil), func(ctx context.Context, t *testing.T) error {
			type payment struct{ Test string }
			return orm.WithContext(ctx).Create(&payment{t.Name()}).Error
		}},
	}
}

func schemaOf(pool *pgxpool.Pool) string {
	return pool.Config().ConnConfig.RuntimeParams["search_path"]
}

func TestSQLStoreAndGORMFindTheTransactionInEachContextOfFiber(t *testing.T) {
	pool, backends := openBackends(t)
	for routerName, newRouter := range routers {
		if !strings.HasPrefix(routerName, "Fiber") {
			continue
		}
		for _, backendName := range []string{"sqlstore", "idemgorm"} {
			for _, caseName := range []string{"created", "declined", "error", "panic after 201"} {
				t.Run(routerName+"/"+backendName+"/"+caseName, func(t *testing.T) {
					b := backends[backendName]
					s := &service{testCase: cases[caseName], pool: pool, work: func(ctx context.Context) error { return b.insert(ctx, t) }}
					s.check(t, newRouter(s, endpointFor(t, b.inTx, t.Name(), idemhttp.Policy{})))
				})
			}
		}
	}
}
