package compat

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

const vitessColumns = "id, token, fingerprint, done, result, expires_at, shard_key"

// shardedDump is idem_claims of the dialect Vitess.
type shardedDump struct {
	tableDump
	ShardKeys []string // each row's id and shard_key
}

// The dialect's statements run on MySQL here, which stores the same rows as Vitess but has no shards. A claim
// on another shard than the release's would run again, so today's code must also write the same keys.
func TestShardKeys(t *testing.T) {
	t.Parallel()
	record := func(t *testing.T) shardedDump { return openShardless(t).record(t) }
	withFixture(t, "sqlstore-vitess", record, func(t *testing.T, dump shardedDump) {
		require.Equal(t, dump.ShardKeys, record(t).ShardKeys)
		openShardless(t).check(t, dump)
	})
}

func TestShardKeysOnVitess(t *testing.T) {
	if *recordDir != "" {
		t.Skip("TestShardKeys records the fixture")
	}
	eachFixture(t, "sqlstore-vitess", func(t *testing.T, dump shardedDump) {
		newKeyspace(openDB(t, "mysql", testkit.VitessKeyspace(t, "four"))).check(t, dump)
	})
}

// keyspace is a store of the dialect Vitess, without its table.
type keyspace struct {
	database
	*sqlstore.Store
}

func newKeyspace(db *sql.DB) keyspace {
	return keyspace{
		database{db: db, schema: sqlstore.Vitess.Schema(), literal: mysqlLiteral},
		sqlstore.New(db, sqlstore.Vitess, sqlstore.WithWindow(keep)),
	}
}

func (k keyspace) record(t *testing.T) shardedDump {
	k.load(t, tableDump{Schema: k.schema})
	writeStore(t, k.Store)
	writeResponses(t, k.onShard("4711"), "in-tx")
	k.requireNew(t, "handled", true)
	rows := func(columns string) []string {
		return k.texts(t, "SELECT "+k.spell(columns)+" FROM idem_claims ORDER BY id")
	}
	return shardedDump{tableDump{WrittenAt: time.Now().UTC(), Schema: k.schema, Rows: rows(vitessColumns)}, rows("id, shard_key")}
}

func (k keyspace) check(t *testing.T, dump shardedDump) {
	k.load(t, tableDump{Schema: dump.Schema})
	k.insert(t, "idem_claims ("+vitessColumns+")", dump.Rows)
	checkStore(t, k.Store, dump.WrittenAt)
	checkResponses(t, k.onShard("4711"), "in-tx")
	k.requireNew(t, "handled", false)
	k.requireNew(t, "new", true)
}

// requireNew handles a message in each way, under a key of each kind.
func (k keyspace) requireNew(t *testing.T, prefix string, want bool) {
	for _, key := range []string{"4711", "007", "Żółć \x00\xff"} {
		id := prefix + " " + key
		require.Equal(t, want, inboxRuns(t, k.onShard(key), id), "Inbox, %q", id)
		ctx := sqlstore.OnShard(t.Context(), key)
		require.NoError(t, sqlstore.BeginFunc(ctx, k.db, nil, func(tx *sql.Tx) error {
			first, err := k.First(ctx, tx, "first", idem.ID(id))
			require.NoError(t, err)
			require.Equal(t, want, first, "First, %q", id)
			each, err := k.FirstBatch(ctx, tx, "batch", []idem.Identity{idem.ID(id)})
			require.NoError(t, err)
			require.Equal(t, []bool{want}, each, "FirstBatch, %q", id)
			return nil
		}))
	}
}

func (k keyspace) onShard(key string) idemstore.Runner { return shardRunner{k.InSQLTx(nil), key} }

type shardRunner struct {
	runner idemstore.Runner
	key    string
}

func (shardRunner) Window() time.Duration { return keep }

func (r shardRunner) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.runner.Run(sqlstore.OnShard(ctx, r.key), c, keep, work)
}

// openShardless returns a keyspace that is a database of MySQL or MariaDB.
func openShardless(t *testing.T) keyspace {
	_, dsn := testkit.MySQLDatabase(t)
	connector, err := mysql.MySQLDriver{}.OpenConnector(dsn)
	require.NoError(t, err)
	db := sql.OpenDB(shardlessConnector{connector})
	t.Cleanup(func() { _ = db.Close() })
	return newKeyspace(db)
}

type shardlessConnector struct{ driver.Connector }

func (c shardlessConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	return shardlessConn{conn}, err
}

// shardlessConn fills in the variables of vtgate that MariaDB lacks. It has only the methods of driver.Conn,
// so each statement is prepared.
type shardlessConn struct{ driver.Conn }

var vtgateVariables = strings.NewReplacer("@@transaction_mode", "'SINGLE'", "@@transaction_isolation", "'REPEATABLE-READ'")

func (c shardlessConn) Prepare(query string) (driver.Stmt, error) {
	return c.Conn.Prepare(vtgateVariables.Replace(query))
}
