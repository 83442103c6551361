//go:build slow && unix

package failover

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
	"github.com/idem-go/idem/test/internal/mongodb"
)

const (
	handlerConns, relayConns = 20, 4 // the manual's pools
	createTable              = "CREATE TABLE IF NOT EXISTS work (kind text)"
)

// database is one replica's clients of a database.
type database struct {
	runner   idemstore.Runner
	outbox   idemoutbox.Store
	enqueuer idemoutbox.Enqueuer
	insert   func(ctx context.Context, kind string) error
	count    func(ctx context.Context, kind string) (int64, error)
}

func pgxpoolHosts(settings string) func(*testing.T) system {
	return func(t *testing.T) system {
		first, second, f := twoAddresses(t, startPostgres(t))
		return system{onPgxpool(t, postgresURL(first+","+second, settings)), healthyBroker(t), f}
	}
}

// SetConnMaxIdleTime has the name of the pool's method, so that a row reads like the manual.
type SetConnMaxIdleTime time.Duration

func stdlibHosts(settings string, idle SetConnMaxIdleTime) func(*testing.T) system {
	return func(t *testing.T) system {
		first, second, f := twoAddresses(t, startPostgres(t))
		config, err := pgx.ParseConfig(postgresURL(first+","+second, settings))
		require.NoError(t, err)
		return system{onSQL(t, stdlib.GetConnector(*config), sqlstore.PostgreSQL, idle), healthyBroker(t), f}
	}
}

// mysqlAddress has one name, which moves to the second machine.
func mysqlAddress(settings string, idle SetConnMaxIdleTime) func(*testing.T) system {
	return func(t *testing.T) system {
		_, dsn := testkit.MySQLDatabase(t)
		dsn, _, _ = strings.Cut(dsn, "?")
		config, err := mysql.ParseDSN(dsn + "?" + settings)
		require.NoError(t, err)
		first, second, f := twoAddresses(t, config.Addr)
		var addr atomic.Pointer[string]
		addr.Store(&first)
		config.DialFunc = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, *addr.Load())
		}
		connector, err := mysql.NewConnector(config)
		require.NoError(t, err)
		move := func() { f.awaitRecovery(); addr.Store(&second) }
		return system{onSQL(t, connector, sqlstore.MySQL, idle), healthyBroker(t), fault{f.silence, move}}
	}
}

// mongoReplicaSet freezes the primary of three nodes, which have the default election timeout.
func mongoReplicaSet(settings string) func(*testing.T) system {
	return func(t *testing.T) system {
		set := mongotest.StartThreeNodes(t, mongodb.Send, 10*time.Second)
		hosts, _, _ := strings.Cut(set.URL(), "?")
		return system{onMongo(t, hosts+"?replicaSet="+set.Name+"&"+settings), healthyBroker(t), fault{
			silence: func() {
				primary := set.Primary(t)
				require.NoError(t, primary.Signal(syscall.SIGSTOP))
				set.Nodes = slices.DeleteFunc(set.Nodes, func(n *mongotest.Node) bool { return n == primary })
			},
			awaitRecovery: func() { set.Primary(t) },
		}}
	}
}

// mongoRouters freezes the one of two mongos that has all transactions. The parameter is for the shards.
func mongoRouters(settings, parameter string) func(*testing.T) system {
	name, value, _ := strings.Cut(parameter, "=")
	return func(t *testing.T) system {
		cluster := mongotest.StartSharded(t, mongodb.Send)
		for _, node := range slices.Concat(cluster.Large.Nodes, cluster.Small.Nodes) {
			node.Must(t, mongodb.Send, fmt.Sprintf(`{"setParameter": 1, %q: %s}`, name, value))
		}
		second := testproxy.New(t, cluster.StartRouter(t).Addr)
		second.Refuse()
		url := "mongodb://" + cluster.Router.Addr + "," + second.Addr() + "/?" + settings
		freeze := func() { require.NoError(t, cluster.Router.Signal(syscall.SIGSTOP)) }
		return system{onMongo(t, url), healthyBroker(t), fault{freeze, second.Restore}}
	}
}

func healthyDatabase(t *testing.T) func(string) database {
	return onPgxpool(t, postgresURL(startPostgres(t), ""))
}

func onPgxpool(t *testing.T, url string) func(string) database {
	open := func(size int) *pgxpool.Pool {
		pool, err := pgxpool.New(t.Context(), fmt.Sprint(url, "&pool_max_conns=", size))
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool
	}
	return func(name string) database {
		pool := open(handlerConns)
		store, outbox := pgstore.New(pool), pgstore.NewOutbox(open(relayConns), name)
		require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))
		_, err := pool.Exec(t.Context(), createTable)
		require.NoError(t, err)
		return database{
			runner: store.InTx(pgx.TxOptions{}), outbox: outbox, enqueuer: outbox.Enqueuer(pool),
			insert: func(ctx context.Context, kind string) error {
				_, err := pgstore.DB(ctx, pool).Exec(ctx, "INSERT INTO work VALUES ($1)", kind)
				return err
			},
			count: func(ctx context.Context, kind string) (n int64, err error) {
				err = pool.QueryRow(ctx, "SELECT count(*) FROM work WHERE kind = $1", kind).Scan(&n)
				return n, err
			},
		}
	}
}

func onSQL(t *testing.T, connector driver.Connector, dialect sqlstore.Dialect, idle SetConnMaxIdleTime) func(string) database {
	open := func(size int) *sql.DB {
		db := sql.OpenDB(connector)
		db.SetMaxOpenConns(size)
		db.SetMaxIdleConns(size)
		db.SetConnMaxIdleTime(time.Duration(idle))
		t.Cleanup(func() { _ = db.Close() })
		return db
	}
	return func(name string) database {
		db := open(handlerConns)
		store, outbox := sqlstore.New(db, dialect), sqlstore.NewOutbox(open(relayConns), dialect, name)
		require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))
		_, err := db.ExecContext(t.Context(), createTable)
		require.NoError(t, err)
		return database{
			runner: store.InSQLTx(&sql.TxOptions{Isolation: sql.LevelReadCommitted}), outbox: outbox, enqueuer: outbox.Enqueuer(db),
			insert: func(ctx context.Context, kind string) error {
				_, err := sqlstore.DB(ctx, db).ExecContext(ctx, "INSERT INTO work VALUES ('"+kind+"')")
				return err
			},
			count: func(ctx context.Context, kind string) (n int64, err error) {
				err = db.QueryRowContext(ctx, "SELECT count(*) FROM work WHERE kind = '"+kind+"'").Scan(&n)
				return n, err
			},
		}
	}
}

func onMongo(t *testing.T, url string) func(string) database {
	return func(name string) database {
		client, err := mongo.Connect(options.Client().ApplyURI(url))
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Disconnect(t.Context()) }) // that context has ended, so nothing waits for the silent node
		db := client.Database("shop")
		store, outbox := mongostore.New(db), mongostore.NewOutbox(db, name)
		require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context()), db.CreateCollection(t.Context(), "work")))
		return database{
			runner: store.InTx(), outbox: outbox, enqueuer: outbox,
			insert: func(ctx context.Context, kind string) error {
				_, err := db.Collection("work").InsertOne(ctx, bson.M{"kind": kind})
				return err
			},
			count: func(ctx context.Context, kind string) (int64, error) {
				return db.Collection("work").CountDocuments(ctx, bson.M{"kind": kind})
			},
		}
	}
}
