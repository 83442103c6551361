package sqlstore_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestStore(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store })
		idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector { return a.Store })
	})
}

func TestInTx(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.Runner })
	})
}

// TestParametersOfMySQL has connections that count rows and send arguments in other ways,
// and that are elsewhere. With clientFoundRows too, a duplicate doesn't win.
func TestParametersOfMySQL(t *testing.T) {
	for name, change := range map[string]func(*mysql.Config){
		"clientFoundRows":   func(c *mysql.Config) { c.ClientFoundRows = true },
		"interpolateParams": func(c *mysql.Config) { c.InterpolateParams = true },
		"time zone": func(c *mysql.Config) {
			c.Params = map[string]string{"time_zone": "'+05:00'"}
			c.ParseTime, c.Loc = true, time.FixedZone("", -8*3600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAppOn(t, openMySQL(t, change), MySQL)
			idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store })
			idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector { return a.Store })
			idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.Runner })
		})
	}
}

// TestTimeZones looks at a claim from another time zone than that in which it was written.
func TestTimeZones(t *testing.T) {
	move := map[string]string{
		"PostgreSQL": "SET TIME ZONE 'Asia/Tokyo'",
		"MariaDB":    "SET time_zone = '-08:00'",
		"SQLite":     "SELECT 1", // it knows UTC alone
	}
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		a.db.SetMaxOpenConns(1)
		c := claimOf("k")
		won, err := a.Claim(t.Context(), c, long)
		require.NoError(t, err)
		require.True(t, won)
		a.must(move[d.name])
		rec, found, err := a.Lookup(t.Context(), c.ID)
		require.NoError(t, err)
		require.True(t, found)
		assert.InDelta(t, long, rec.Left, float64(time.Minute))
	})
}

// TestManyNodesMigrate creates the table once.
func TestManyNodesMigrate(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		var nodes sync.WaitGroup
		for range 10 {
			nodes.Go(func() { assert.NoError(t, New(db, d.dialect).Migrate(t.Context())) })
		}
		nodes.Wait()
		_, err := New(db, d.dialect).Claim(t.Context(), claimOf("k"), long)
		require.NoError(t, err)
	})
}

// SQLite doesn't wait for its busy timeout where several connections turn a new file to WAL.
func TestMigrateWaitsForABusySQLite(t *testing.T) {
	for name, migrate := range map[string]func(*sql.DB) error{
		"claims": func(db *sql.DB) error { return New(db, SQLite).Migrate(t.Context()) },
		"outbox": func(db *sql.DB) error { return NewOutbox(db, SQLite, "billing").Migrate(t.Context()) },
	} {
		path := filepath.Join(t.TempDir(), "test.db")
		other := openFile(t, path, nil)
		other.SetMaxOpenConns(1)
		require.NoError(t, execScript(t.Context(), other, "BEGIN EXCLUSIVE"))
		busy := &busyFile{path: path, free: func() { assert.NoError(t, execScript(t.Context(), other, "ROLLBACK")) }}
		assert.NoError(t, migrate(closed(t, sql.OpenDB(busy))), name)
	}
}

// busyFile connects to a locked file, which it frees at the eighth attempt.
type busyFile struct {
	path     string
	free     func()
	attempts int
}

func (*busyFile) Driver() driver.Driver { return &sqlite.Driver{} }

func (f *busyFile) Connect(context.Context) (driver.Conn, error) {
	if f.attempts++; f.attempts == 8 {
		f.free()
	}
	return f.Driver().Open("file:" + f.path + "?_journal_mode=wal")
}

func TestMissingTableIsNamed(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		s := New(db, d.dialect)
		_, err := s.Claim(t.Context(), claimOf("k"), long)
		require.ErrorContains(t, err, "has no table idem_claims, Store.Migrate creates it")
		_, err = s.InTx(plain(db)).Run(t.Context(), claimOf("k"), long, nil)
		require.ErrorContains(t, err, "has no table idem_claims, Store.Migrate creates it")
	})
}

// TestCopiesAtOnce sends one request many times to two replicas.
func TestCopiesAtOnce(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		var replicas []http.Handler
		for _, r := range []*app{a, a.replica()} {
			e, err := idemhttp.New(r.Runner, "pay", idemhttp.Policy{Wait: testkit.Patience, Scope: func(*http.Request) string { return "ann" }})
			require.NoError(t, err)
			replicas = append(replicas, e.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, err := a.pay(r.Context())
				assert.NoError(t, err)
				w.WriteHeader(http.StatusCreated)
			})))
		}
		var copies sync.WaitGroup
		for i := range testkit.ByTier(30, 30, 200) {
			copies.Go(func() {
				r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader("{}"))
				r.Header.Set("Idempotency-Key", "k")
				w := httptest.NewRecorder()
				replicas[i%2].ServeHTTP(w, r)
				assert.Equal(t, http.StatusCreated, w.Code, w.Body)
			})
		}
		copies.Wait()
		assert.Equal(t, 1, a.payments())
	})
}

// TestSQLiteWithoutWAL has readers and writers lock each other out.
func TestSQLiteWithoutWAL(t *testing.T) {
	spareSQLite(t, SQLite)
	db := openFile(t, filepath.Join(t.TempDir(), "test.db"), url.Values{"_busy_timeout": {"30000"}, "_txlock": {"immediate"}})
	a := newAppOn(t, db, SQLite)
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store })
	idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector { return a.Store })
	idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.Runner })
}

// TestStricterIsolation: the store's own statements are retried after a conflict.
func TestStricterIsolation(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	for _, level := range []string{"repeatable read", "serializable"} {
		t.Run(level, func(t *testing.T) {
			t.Parallel()
			db := openPostgresWith(t, func(c *pgx.ConnConfig) { c.RuntimeParams["default_transaction_isolation"] = level })
			a := newAppOn(t, db, PostgreSQL)
			// If the planner knew how small the table is, it would read all of it to find a row by its ctid,
			// and SERIALIZABLE transactions would abort one another.
			a.must("ALTER TABLE idem_claims SET (autovacuum_enabled = false)")
			idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store })
			idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector { return a.Store })
			idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.Runner })
			var writers sync.WaitGroup
			for range 8 {
				writers.Go(func() {
					for range 20 {
						assert.NoError(t, a.Complete(t.Context(), claimOf("k"), nil, long))
					}
				})
			}
			writers.Wait()
		})
	}
}

func TestOtherDialectsIgnoreOnShard(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		for _, key := range []string{"", "5", "6"} {
			_, err := a.Run(OnShard(t.Context(), key), claimOf("k"), long, a.pay)
			require.NoError(t, err)
		}
		require.Equal(t, 1, a.payments())
	})
}
