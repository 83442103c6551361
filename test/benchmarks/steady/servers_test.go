//go:build unix

package steady

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// server is a database with 16 MB of buffers that nothing else uses, and a store on it.
type server struct {
	t     testing.TB
	admin *sql.DB // has one connection
	dialect

	layout   idemstore.ClaimLayout // of the next store
	nextID   func() (idem.Identity, error)
	store    idemstore.Store
	runner   idemstore.Runner
	outbox   idemoutbox.Store
	enqueuer idemoutbox.Enqueuer
	// open makes a new store, as a new process would.
	open func()
	// purge has the store purge once, and waits for that.
	purge func()
	// settle waits until the store is idle, and the server has counted its statements.
	settle func()
}

// dialect is the SQL that fills and measures a server.
type dialect struct {
	driver, dsn string

	load       string // fills the empty table with %d claims that don't expire
	add        string // adds %d claims under new ids, which expire %d + n × %d microseconds from now
	addKeys    string // adds claims that expire in %d microseconds, under the hexadecimal keys of the JSON array %s
	addDead    string // adds %d expired claims, to be deleted
	expired    string // a condition
	checkpoint string // after which a change logs its whole page, if the server does that
	statistics string // tells the planner what the table holds
	analyze    string // comes before size
	size       string // selects the bytes of all tables and indexes
	counters   string // selects the pages touched, the pages read, and the bytes of WAL so far
}

// startsPurge returns enough messages to start a purge. In a transaction that has ended, they write nothing.
func startsPurge() (ids []idem.Identity) {
	for n := range 100 {
		ids = append(ids, idem.ID(strconv.Itoa(n)))
	}
	return ids
}

func startPostgres(t testing.TB) *server {
	dir, port := dataDir(t), testkit.FreePort(t)
	const table = `INSERT INTO idem_claims SELECT sha256((random() || '/' || n)::bytea), '', '', true, NULL, `
	s := start(t, exec.Command("../../../scripts/replication", "primary", dir, port, "--shared-buffers=16MB"), syscall.SIGQUIT, dialect{
		driver: "pgx", dsn: "postgres://postgres@127.0.0.1:" + port + "/postgres?sslmode=disable",
		load: `ALTER TABLE idem_claims DROP CONSTRAINT idem_claims_pkey;` +
			table + `now() + interval '1 day' + n * interval '1 ms' FROM generate_series(1, %d) n;
			ALTER TABLE idem_claims ADD PRIMARY KEY (id) WITH (fillfactor = 70); -- as random inserts leave it
			ANALYZE`,
		add: table + `now() + (%[2]d + n::bigint * %[3]d) * interval '1 microsecond' FROM generate_series(1, %[1]d) n`,
		addKeys: `INSERT INTO idem_claims SELECT decode(id, 'hex'), '', '', true, NULL, now() + (%d + n) * interval '1 microsecond'
			FROM json_array_elements_text('%s') WITH ORDINALITY AS j (id, n)`,
		addDead: `INSERT INTO idem_claims SELECT '\x0000'::bytea || uuid_send(md5(now()::text)::uuid) || int8send(n), '', '', true, NULL,
			now() - interval '1 hour' + n * interval '1 ms' FROM generate_series(1, %d) n`,
		expired:    "expires_at <= now()",
		checkpoint: "CHECKPOINT",
		statistics: "ANALYZE idem_claims",
		analyze:    "SELECT",
		size:       "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables",
		counters: `SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read), sum(heap_blks_read + idx_blks_read),
			pg_current_wal_insert_lsn() - '0/0' FROM pg_statio_user_tables`,
	})
	s.exec("ALTER SYSTEM SET autovacuum = off")
	s.exec("ALTER SYSTEM SET max_wal_size = '4GB'")
	s.exec("SELECT pg_reload_conf()")

	pool, err := pgxpool.New(t.Context(), s.dsn+"&pool_max_conns=16&application_name=store")
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	store, outbox := pgstore.New(pool), pgstore.NewOutbox(pool, "billing")
	require.NoError(t, store.Migrate(t.Context()))
	require.NoError(t, outbox.Migrate(t.Context()))
	s.outbox, s.enqueuer = outbox, outbox.Enqueuer(pool)
	s.open = func() {
		store = pgstore.New(pool, pgstore.WithClaimLayout(s.layout))
		s.store, s.runner = store, store.InTx(pgx.TxOptions{})
	}
	ended, err := pool.Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, ended.Rollback(t.Context()))
	s.purge = func() {
		before := pool.Stat().AcquireCount()
		testkit.Eventually(t, "a purge begins", func() bool {
			_, err := store.FirstBatch(t.Context(), ended, "billing", startsPurge())
			require.ErrorIs(t, err, pgx.ErrTxClosed)
			return pool.Stat().AcquireCount() > before
		})
		testkit.Eventually(t, "the purge ends", func() bool { return pool.Stat().AcquiredConns() == 0 })
	}
	s.settle = func() {
		testkit.Eventually(t, "the store's sessions have ended, and reported their statistics", func() bool {
			pool.Reset()
			return s.number("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'store'") == 0
		})
		s.exec("SELECT pg_stat_force_next_flush()")
	}
	return s
}

func startMariaDB(t testing.TB) *server {
	return startInnoDB(t, testkit.Program(t, "mariadbd"), testkit.Program(t, "mariadb-install-db"), "--auth-root-authentication-method=normal")
}

func startMySQL(t testing.TB) *server {
	testkit.Long(t)
	home, err := exec.Command("../../../scripts/servers", "home", "mysql9").Output()
	require.NoError(t, err, "installing MySQL takes micromamba")
	mysqld := strings.TrimSpace(string(home)) + "/bin/mysqld"
	return startInnoDB(t, mysqld, mysqld, "--initialize-insecure")
}

func startInnoDB(t testing.TB, program, installer, installFlag string) *server {
	dir, port := dataDir(t), testkit.FreePort(t)
	me, err := user.Current()
	require.NoError(t, err)
	// A server that starts deletes all temporary tables in its tmpdir, also those of another server.
	flags := []string{"--no-defaults", "--user=" + me.Username, "--datadir=" + dir + "/data", "--tmpdir=" + dir, "--innodb-flush-log-at-trx-commit=0"}
	output, err := exec.Command(installer, append(flags, installFlag)...).CombinedOutput()
	require.NoError(t, err, "%s", output)
	flags = append(flags, "--bind-address=127.0.0.1", "--port="+port, "--socket="+dir+"/sock", "--loose-mysqlx=OFF", "--skip-log-bin",
		"--innodb-buffer-pool-size=16M", "--innodb-flush-method=nosync")

	const (
		digits  = `(SELECT n - 1 AS n FROM JSON_TABLE(CONCAT('[', REPEAT('0,', 1999), '0]'), '$[*]' COLUMNS (n FOR ORDINALITY)) j)`
		numbers = ` FROM (SELECT a.n * 2000 + b.n AS n FROM ` + digits + ` a, ` + digits + ` b WHERE a.n * 2000 < %[1]d) numbers WHERE n < %[1]d ORDER BY n`
		status  = `(SELECT SUM(variable_value) + 0 FROM performance_schema.global_status WHERE variable_name IN `
	)
	s := start(t, exec.Command(program, flags...), syscall.SIGKILL, dialect{
		driver: "mysql", dsn: "root@tcp(127.0.0.1:" + port + ")/mysql?multiStatements=true",
		// It is loaded in the order of the ids, which random inserts would take an hour for.
		load: `ALTER TABLE idem_claims DROP INDEX idem_claims_expires_at, STATS_AUTO_RECALC = 0;
			INSERT INTO idem_claims SELECT UNHEX(CONCAT(LPAD(HEX(n * (4294967296 DIV %[1]d)), 8, '0'), SHA2(n, 224))), '', '', true, NULL,
				UTC_TIMESTAMP(6) + INTERVAL 1 DAY + INTERVAL CRC32(n) MICROSECOND` + numbers + `;
			CREATE INDEX idem_claims_expires_at ON idem_claims (expires_at); ANALYZE TABLE idem_claims`,
		add: `INSERT INTO idem_claims SELECT UNHEX(SHA2(CONCAT(NOW(6), n), 256)), '', '', true, NULL,
			UTC_TIMESTAMP(6) + INTERVAL (%[2]d + n * %[3]d) MICROSECOND` + numbers,
		addKeys: `INSERT INTO idem_claims SELECT UNHEX(id), '', '', true, NULL, UTC_TIMESTAMP(6) + INTERVAL (%d + CAST(n AS SIGNED)) MICROSECOND
			FROM JSON_TABLE('%s', '$[*]' COLUMNS (n FOR ORDINALITY, id CHAR(64) PATH '$')) j`,
		addDead: `INSERT INTO idem_claims SELECT UNHEX(CONCAT('0000', LEFT(SHA2(NOW(6), 256), 44), LPAD(HEX(n), 16, '0'))), '', '', true, NULL,
			UTC_TIMESTAMP(6) - INTERVAL 1 HOUR + INTERVAL n * 1000 MICROSECOND` + numbers,
		expired:    "expires_at <= UTC_TIMESTAMP(6)",
		checkpoint: "DO 0",
		statistics: "ANALYZE TABLE idem_claims",
		analyze:    "ANALYZE TABLE idem_claims",
		size:       "SELECT SUM(stat_value) * @@innodb_page_size FROM mysql.innodb_index_stats WHERE database_name = 'idem' AND stat_name = 'n_leaf_pages'",
		counters: `SELECT ` + status + `('Innodb_buffer_pool_read_requests')), ` + status + `('Innodb_buffer_pool_reads')), ` +
			status + `('Innodb_lsn_current', 'Innodb_redo_log_current_lsn'))`,
	})
	if strings.Contains(program, "mariadb") {
		s.counters = strings.ReplaceAll(s.counters, "performance_schema", "information_schema")
	}
	s.exec("CREATE DATABASE idem; USE idem")
	s.dsn = strings.Replace(s.dsn, "/mysql?multiStatements=true", "/idem", 1)

	db := s.connect(16)
	store, outbox := sqlstore.New(db, sqlstore.MySQL), sqlstore.NewOutbox(db, sqlstore.MySQL, "billing")
	require.NoError(t, store.Migrate(t.Context()))
	require.NoError(t, outbox.Migrate(t.Context()))
	s.outbox, s.enqueuer = outbox, outbox.Enqueuer(db)
	s.open = func() {
		store = sqlstore.New(db, sqlstore.MySQL, sqlstore.WithClaimLayout(s.layout))
		s.store, s.runner = store, store.InSQLTx(nil)
	}
	commits := func() (n int) {
		require.NoError(t, s.admin.QueryRow("SHOW GLOBAL STATUS LIKE 'Com_commit'").Scan(new(string), &n))
		return n
	}
	ended, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, ended.Rollback())
	s.purge = func() {
		before := commits()
		testkit.Eventually(t, "a purge ends", func() bool {
			if db.Stats().InUse > 0 {
				return false
			}
			if commits() > before {
				return true
			}
			_, err := store.FirstBatch(t.Context(), ended, "billing", startsPurge())
			require.ErrorIs(t, err, sql.ErrTxDone)
			return false
		})
	}
	s.settle = func() {
		var last cost
		var since time.Time
		testkit.Eventually(t, "the store is idle, and InnoDB has cleaned up after it", func() bool {
			if now := s.count(); now.touched != last.touched || db.Stats().InUse > 0 {
				last, since = now, time.Now()
			}
			return time.Since(since) > 300*time.Millisecond
		})
	}
	return s
}

// dataDir returns a folder that another user can enter, unlike a TempDir.
func dataDir(t testing.TB) string {
	dir, err := os.MkdirTemp("", "idem-steady-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func start(t testing.TB, cmd *exec.Cmd, stop os.Signal, d dialect) *server {
	var log testkit.Log
	cmd.Stdout, cmd.Stderr = &log, &log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(stop)
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(log.String())
		}
	})
	s := &server{t: t, dialect: d, nextID: randomID}
	s.admin = s.connect(1)
	testkit.Eventually(t, "the server responds", func() bool { return s.admin.Ping() == nil })
	return s
}

func (s *server) connect(size int) *sql.DB {
	db, err := sql.Open(s.driver, s.dsn)
	require.NoError(s.t, err)
	db.SetMaxOpenConns(size)
	db.SetMaxIdleConns(size)
	s.t.Cleanup(func() { _ = db.Close() })
	return db
}

func (s *server) exec(text string) {
	s.t.Helper()
	_, err := s.admin.Exec(text)
	require.NoError(s.t, err)
}

func (s *server) number(query string) (n float64) {
	s.t.Helper()
	require.NoError(s.t, s.admin.QueryRow(query).Scan(&n))
	return n
}

// openSnapshot keeps the server from removing what is deleted, as a backup or a long report does.
func (s *server) openSnapshot() (end func() error) {
	tx, err := s.connect(1).BeginTx(context.Background(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(s.t, err)
	require.NoError(s.t, tx.QueryRow("SELECT count(*) FROM idem_outbox_leases").Scan(new(int)))
	return tx.Rollback
}

// deleteClaims leaves n deleted claims that no vacuum has removed.
func (s *server) deleteClaims(n int) {
	s.exec(fmt.Sprintf(s.addDead, n))
	s.exec("DELETE FROM idem_claims WHERE " + s.expired)
	s.restart()
}
