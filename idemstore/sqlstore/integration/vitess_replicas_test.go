package sqlstore_test

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testproxy"
)

// behindVitess connects to the MySQL that has all shards.
func behindVitess(t *testing.T) *sql.DB {
	return openDSN(t, "root@unix("+os.Getenv("IDEM_VITESS_DIR")+"/sock)/")
}

func (k keyspace) behindProxy(t *testing.T) (keyspace, *testproxy.Proxy) {
	address := os.Getenv("IDEM_VITESS_ADDRESS")
	proxy := testproxy.New(t, address)
	return k.with(t, address, proxy.Addr()), proxy
}

// loseShard ends the connection that Vitess has to the shard of tx.
func loseShard(ctx context.Context, mysql *sql.DB, tx Tx, account int) error {
	var connection int
	query := fmt.Sprint("SELECT CONNECTION_ID() FROM accounts WHERE id = ", account)
	if err := scanRows(ctx, tx, query, nil, func(rows *sql.Rows) error { return rows.Scan(&connection) }); err != nil {
		return err
	}
	return execScript(ctx, mysql, fmt.Sprint("KILL ", connection))
}

func TestVitessReplicas(t *testing.T) {
	const payments = 600
	// once reports whether payment n gets a fault, which one in so many does in its first run.
	var faulted *sync.Map
	once := func(n, many int) bool {
		_, again := faulted.LoadOrStore(n, nil)
		return n%many == many/2 && !again
	}
	faults := map[string]func(t *testing.T, k keyspace) payFunc{
		"shard lost in the work": func(t *testing.T, k keyspace) payFunc {
			mysql := behindVitess(t)
			return ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
				if once(n, 20) {
					assert.NoError(t, loseShard(ctx, mysql, DB(ctx, k.db), accountOf(n)))
				}
				return k.credit(ctx, n)
			})
		},
		"shard lost before the commit": func(t *testing.T, k keyspace) payFunc {
			mysql := behindVitess(t)
			return func(ctx context.Context, n int) error {
				return ways["Inbox"](t, k.InTx(func(ctx context.Context, work func(context.Context, Tx) error) error {
					return BeginFunc(ctx, k.db, nil, func(tx *sql.Tx) error {
						if err := work(ctx, tx); err != nil || !once(n, 20) {
							return err
						}
						return loseShard(ctx, mysql, tx, accountOf(n))
					})
				}), k.credit)(ctx, n)
			}
		},
		"client cut at the commit": func(t *testing.T, k keyspace) payFunc {
			k, proxy := k.behindProxy(t)
			return ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
				if once(n, 20) {
					proxy.FailWhen(func(request []byte) bool { return bytes.HasSuffix(request, []byte("COMMIT")) }, testproxy.Faults()[n/20%2])
				}
				return k.credit(ctx, n)
			})
		},
		"Vitess killed": func(t *testing.T, k keyspace) payFunc {
			return ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
				err := k.credit(ctx, n)
				if err == nil && once(n, 200) {
					text, _ := os.ReadFile(os.Getenv("IDEM_VITESS_DIR") + "/vtcombo.pid")
					pid := number(strings.TrimSpace(string(text)))
					if process, findErr := os.FindProcess(pid); assert.Positive(t, pid) && assert.NoError(t, findErr) {
						assert.NoError(t, process.Kill())
					}
				}
				return err
			})
		},
	}
	for _, way := range []string{"Inbox", "Do", "idemhttp", "FirstBatch"} {
		faults["none, "+way] = func(t *testing.T, k keyspace) payFunc { return k.ways(t, k.credit)[way] }
	}
	eachKeyspace(t, func(t *testing.T, name string) {
		for fault, newReplica := range faults {
			t.Run(fault, func(t *testing.T) {
				k := openKeyspace(t, name)
				faulted = new(sync.Map)
				var replicas []payFunc
				for range 3 {
					replicas = append(replicas, byAccount(newReplica(t, k.with(t, "", ""))))
				}
				assert.Empty(t, payAll(t, replicas, payments), "these have used attempts")
				checkBooks(t, k.db, payments)
			})
		}
	})
}

// A message that always costs its shard's connection must not be retried forever.
func TestVitessBoundsRetriesOfALostShard(t *testing.T) {
	k := openKeyspace(t, "four")
	mysql := behindVitess(t)
	pay := byAccount(ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
		return loseShard(ctx, mysql, DB(ctx, k.db), accountOf(n))
	}))
	for _, free := range []bool{true, true, false} {
		err := pay(t.Context(), 0)
		require.ErrorContains(t, err, "connection")
		require.Equal(t, free, idem.IsTransient(err), err)
	}
}

// The handler takes the step for optional, and goes on.
func TestVitessShardLostAroundBeginFuncLetsNothingCommit(t *testing.T) {
	k, mysql := openKeyspace(t, "four"), behindVitess(t)
	lose := func(ctx context.Context) { require.NoError(t, loseShard(ctx, mysql, DB(ctx, k.db), 0)) }
	for name, step := range map[string]func(context.Context) error{
		"before the call": func(ctx context.Context) error { lose(ctx); return BeginFunc(ctx, k.db, nil, succeeds) },
		"in the call": func(ctx context.Context) error {
			return BeginFunc(ctx, k.db, nil, func(*sql.Tx) error { lose(ctx); return errWork })
		},
	} {
		assert.Error(t, byAccount(ways["Inbox"](t, k.InTx(plain(k.db)), func(ctx context.Context, n int) error {
			require.Error(t, step(ctx), name)
			return k.credit(ctx, n)
		}))(t.Context(), 0), name)
		assert.Zero(t, k.count("entries"), name)
	}
}

// The rows are copied as a Reshard does it: each goes where its vindex says.
func TestVitessClaimsMoveWithTheirWork(t *testing.T) {
	const payments = 200
	two, four := openKeyspace(t, "two"), openKeyspace(t, "four")
	payAll(t, []payFunc{byAccount(ways["Inbox"](t, two.Runner, two.credit))}, payments)
	const columns = "id, token, fingerprint, done, expires_at, shard_key"
	require.NoError(t, scanRows(t.Context(), two.db, "SELECT "+columns+" FROM idem_claims", nil, func(rows *sql.Rows) error {
		var id, token, fingerprint, done, expiry, key []byte
		require.NoError(t, rows.Scan(&id, &token, &fingerprint, &done, &expiry, &key))
		_, err := four.db.ExecContext(t.Context(), "INSERT INTO idem_claims ("+columns+") VALUES (?, ?, ?, ?, ?, ?)", id, token, fingerprint, done, expiry, key)
		return err
	}))
	payAll(t, []payFunc{byAccount(ways["Inbox"](t, four.Runner, four.credit))}, payments+1)
	require.Equal(t, 1, four.count("entries"))
}

func TestVitessMessageCostsOneShard(t *testing.T) {
	k, proxy := openKeyspace(t, "four").behindProxy(t)
	// roundTrips returns the least, since the purge may send some meanwhile.
	roundTrips := func(proxy *testproxy.Proxy, pay payFunc) int {
		var counts []int
		for n := range 20 {
			before := proxy.RoundTrips()
			require.NoError(t, pay(t.Context(), n*3*accounts))
			counts = append(counts, proxy.RoundTrips()-before)
		}
		return slices.Min(counts)
	}
	var plainProxy *testproxy.Proxy
	a := newAppOn(t, openMySQL(t, func(c *mysql.Config) {
		plainProxy = testproxy.New(t, c.Addr)
		c.Addr = plainProxy.Addr()
	}), MySQL)
	createBank(t, a.db)
	onMySQL := roundTrips(plainProxy, ways["Inbox"](t, a.InSQLTx(nil), keyspace{app: a}.credit))

	const digests = "performance_schema.events_statements_summary_by_digest"
	behind := &app{t: t, db: behindVitess(t)}
	behind.must("TRUNCATE " + digests)
	pay := byAccount(ways["Inbox"](t, k.Runner, k.credit))
	onVitess := roundTrips(proxy, pay)
	t.Logf("round trips: %d on Vitess, %d on MySQL", onVitess, onMySQL)
	assert.LessOrEqual(t, onVitess, onMySQL)
	assert.Equal(t, 1, behind.count(`(SELECT DISTINCT schema_name FROM `+digests+` WHERE digest_text NOT LIKE '%SKIP LOCKED%'
		AND digest_text RLIKE '^(BEGIN|COMMIT)|idem_claims|accounts|entries' AND digest_text RLIKE '^(BEGIN|COMMIT|INSERT|UPDATE|SELECT . FROM)') shards`))

	heapAfter := func(payments int) float64 {
		payAll(t, []payFunc{func(ctx context.Context, n int) error { return pay(ctx, payments*10+n) }}, payments)
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // which empties sync.Pool
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	ratio := 1 / heapAfter(500) * heapAfter(5000)
	t.Logf("the heap after ten times the messages: %.2f times", ratio)
	assert.Less(t, ratio, 1.2)
}
