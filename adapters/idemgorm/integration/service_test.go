// These are the tests of idemgorm on real databases. They are a module of their own, so that
// idemgorm's users get neither these drivers nor their version of Go.
package idemgorm_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
	_ "modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemgorm"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

var errOwn = errors.New("the handler's own error")

type database struct {
	name    string
	dialect sqlstore.Dialect
	create  func(testing.TB) gorm.Dialector
}

var (
	onPostgres = database{"PostgreSQL", sqlstore.PostgreSQL, func(t testing.TB) gorm.Dialector {
		_, dsn := testkit.PostgresSchema(t)
		return postgres.Open(dsn)
	}}
	onMariaDB = database{"MariaDB", sqlstore.MySQL, func(t testing.TB) gorm.Dialector {
		_, dsn := testkit.MySQLDatabase(t)
		return mysql.Open(dsn)
	}}
	onSQLite = database{"SQLite", sqlstore.SQLite, func(t testing.TB) gorm.Dialector {
		const params = "?_busy_timeout=30000&_journal_mode=wal&_pragma=synchronous(off)"
		return sqlite.New(sqlite.Config{DriverName: "sqlite", DSN: "file:" + filepath.Join(t.TempDir(), "test.db") + params})
	}}
)

func each(t *testing.T, test func(*testing.T, database)) {
	t.Parallel()
	for _, d := range []database{onPostgres, onMariaDB, onSQLite} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			test(t, d)
		})
	}
}

// entry is a row that belongs to one message.
type entry struct {
	Msg   string `gorm:"primaryKey;size:80"`
	Note  string `gorm:"primaryKey;size:40"`
	Cents int64
	Parts []part `gorm:"foreignKey:Msg,Note;references:Msg,Note;constraint:-"`

	afterCreate func(*gorm.DB) error
}

func (e *entry) AfterCreate(tx *gorm.DB) error {
	if e.afterCreate == nil {
		return nil
	}
	return e.afterCreate(tx)
}

type part struct {
	ID   int64
	Msg  string `gorm:"size:80;index"`
	Note string `gorm:"size:40"`
}

// open returns GORM without the plugin, on an empty database.
func (d database) open(t testing.TB, config gorm.Config) (*gorm.DB, *sql.DB) {
	config.Logger = logger.Discard
	orm, err := gorm.Open(d.create(t), &config)
	require.NoError(t, err)
	db, err := orm.DB()
	require.NoError(t, err)
	db.SetMaxIdleConns(8)
	t.Cleanup(func() {
		require.NoError(t, db.Close())
		testkit.Eventually(t, "the pool is closed", func() bool { return db.Stats().OpenConnections == 0 })
	})
	require.NoError(t, orm.AutoMigrate(&entry{}, &part{}))
	return orm, db
}

type service struct {
	orm    *gorm.DB
	db     *sql.DB
	store  *sqlstore.Store
	outbox *sqlstore.Outbox
	log    testkit.Log
}

func (d database) newService(t testing.TB, config gorm.Config) *service {
	s := new(service)
	s.orm, s.db = d.open(t, config)
	s.store = sqlstore.New(s.db, d.dialect, sqlstore.WithLogger(s.log.Logger()))
	s.outbox = s.store.Outbox("events")
	require.NoError(t, errors.Join(s.orm.Use(idemgorm.Plugin{}), s.store.Migrate(t.Context()), s.outbox.Migrate(t.Context())))
	return s
}

// do runs work in the inbox, as the handler of the message id.
func (s *service) do(ctx context.Context, opts *sql.TxOptions, id string, work func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, testkit.Patience)
	defer cancel()
	_, err := idemstore.Do(ctx, s.store.InSQLTx(opts), "test", idem.Identity{ID: id}, work)
	return err
}

// enqueue publishes an event: in the handler's transaction, or else at once.
func (s *service) enqueue(ctx context.Context, id string) error {
	event := idemoutbox.Message{Topic: id}
	err := s.outbox.Enqueuer(s.db).Enqueue(ctx, event)
	if errors.Is(err, idemoutbox.ErrNoTransaction) {
		return s.orm.Transaction(func(tx *gorm.DB) error { return s.outbox.Enqueue(ctx, tx.Statement.ConnPool, event) })
	}
	return err
}

// rows returns what is committed for each message whose id begins with prefix.
func (s *service) rows(t testing.TB, prefix string) map[string][]string {
	var found []entry
	require.NoError(t, s.orm.Raw(`SELECT * FROM (
		SELECT msg, note, cents FROM entries UNION ALL SELECT msg, 'part', 0 FROM parts) r WHERE msg LIKE ? ORDER BY note`, prefix+"%").Scan(&found).Error)
	var topics []string
	require.NoError(t, s.orm.Table("idem_outbox").Where("topic LIKE ?", prefix+"%").Pluck("topic", &topics).Error)
	rows := make(map[string][]string)
	for _, e := range found {
		rows[e.Msg] = append(rows[e.Msg], fmt.Sprint(e.Note, "=", e.Cents))
	}
	for _, topic := range topics {
		rows[topic] = append(rows[topic], "event")
	}
	return rows
}
