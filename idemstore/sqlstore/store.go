package sqlstore

import (
	"database/sql"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// Store keeps claims in the table idem_claims. It is an [idemstore.Store], and
// [Store.InTx] makes a claim part of the work's own transaction. Any number of goroutines
// may use it.
type Store struct {
	db      *sql.DB
	dialect Dialect
	sql     statements
	window  time.Duration
	layout  sqlcommon.Layout
	timeout sqlcommon.Timeout
	schema  string       // empty: the connection decides
	table   string       // as it stands in SQL
	logger  *slog.Logger // nil: the default

	running      sync.Map // the IDs whose work this process does in a transaction
	sweeper      sqlcommon.Sweeper
	sweepCursors sync.Map // a *sqlcommon.SweepCursor for each schema in which a deletion has run
	sweepsView   sqlcommon.Fallback
	sweptSchema  sweptSchema
	poolWatch    sqlcommon.PoolWatch
	txLimit      *sqlcommon.TxLimit      // nil: none
	session      atomic.Pointer[session] // see poolSession
	needsVitess  atomic.Bool             // the dialect is MySQL, but the server is Vitess
	connecting   atomic.Bool             // see connectAfterDeadline
	transactions atomic.Uint64           // how many have begun
	warnedSites  sync.Map                // the call sites that warnOnce has named
}

// Option sets up a Store.
type Option func(*Store)

// WithWindow sets how long [Store.First] and [idemstore.Inbox] remember a message. It must be
// longer than the broker may take to deliver the message again. The default is a week.
func WithWindow(d time.Duration) Option {
	return func(s *Store) { s.window = d }
}

// WithSchema names the schema that the table is in: on MySQL a database, on SQLite an attached one.
// By default the connection decides: on PostgreSQL, by its search path. Then the tables also follow
// a SET search_path or USE of the work, so name the schema if the work switches to a tenant's.
//
// A store without a schema deletes expired claims in the schema that a connection of the pool happens
// to be in. If a [Begin] switches schemas with USE or SET search_path, the deletion can miss some
// tenants, and with SET LOCAL it misses all of them. So make one store for each tenant.
//
// On MySQL, USE outlasts the transaction, so prefer a pool for each tenant.
func WithSchema(name string) Option {
	return func(s *Store) { s.schema = name }
}

// WithLogger sets where the store's warnings go. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option {
	return func(s *Store) { s.logger = logger }
}

// WithClaimLayout sets the keys of messages' claims, for all consumers of the Store. The default is
// [idemstore.HashedClaims]. A running consumer changes it in two deploys: see [idemstore.ClaimLayout].
func WithClaimLayout(layout idemstore.ClaimLayout) Option {
	return func(s *Store) { s.layout = sqlcommon.Layout(layout) }
}

// WithCallTimeout sets how long the store waits for each of its own calls of the database, such as
// getting a connection, a claim or a commit. It doesn't bound the work, [Store.First],
// [Store.FirstBatch] or [Store.ListUnfinished]. The default is 30 seconds.
//
// A transaction waits longer for a full pool as long as others get their turn, and [Store.Migrate]
// if its context has a later deadline.
func WithCallTimeout(d time.Duration) Option {
	return func(s *Store) { s.timeout = sqlcommon.Timeout(d) }
}

// WithMaxTransactions lets the store's Runners have at most n transactions open at once, over all
// their endpoints, inboxes and batches. Set it a few below the pool's size. Otherwise a burst of requests
// takes every connection, and a handler or health check that needs one can wait forever. By default
// there is no limit. If n is below 1, each run returns idem.ErrInvalidOption.
//
// Further requests and messages wait in the order of arrival. They give up when their context ends,
// or when no transaction has begun for [WithCallTimeout]. A request then gets 503, and a message is
// retried without using an attempt. The wait counts against Receiver.Timeout, so n must
// cover all workers. If a service also has endpoints, give those a store of their own.
//
// If the store stays overloaded, the caller that has waited longest gets its turn just before its context ends,
// too late to finish. When that happens several times in a row, the store serves the newest callers first for a
// while. If an inbox's messages are waiting too, they get at least half of the turns.
// Most transactions then succeed, and the other callers time out. For this to work, a request's context
// must end at about the time when its client gives up.
//
// A Run inside the work of another store on the same pool doesn't count. Neither do
// [Store.First], [idemstore.ClaimFirst], the deletion of expired claims or the outbox.
//
// The limit is the store's, so the limits of stores that share a pool add up. A handler that calls an
// endpoint of its own service needs a second transaction, so n such handlers can still wait for each other.
// On a pool of one connection the option doesn't help.
//
// On SQLite, each other write holds a connection while it waits for the running handler. So there the deletion
// counts too, and the pool needs further room for a relay or a ClaimFirst. An n of 1 is enough for its one writer.
func WithMaxTransactions(n int) Option {
	return func(s *Store) { s.txLimit = sqlcommon.NewTxLimit(n) }
}

// New returns a store on db. It doesn't connect. Before its first use the table must be
// there: see [Store.Migrate].
func New(db *sql.DB, dialect Dialect, opts ...Option) *Store {
	s := &Store{db: db, dialect: dialect, window: sqlcommon.DefaultWindow, timeout: sqlcommon.DefaultTimeout}
	for _, opt := range opts {
		opt(s)
	}
	sqlcommon.WarnOfUnits(s.logger, "sqlstore", s.window, s.timeout)
	s.table = s.qualify(sqlcommon.Table)
	s.sql = s.compileAll()
	s.sweeper = sqlcommon.Sweeper{Delete: s.sweep, Warn: s.warnSweep, PoolSize: s.writers}
	s.poolWatch = sqlcommon.PoolWatch{Store: "sqlstore", Logger: s.logger, Stats: s.poolStats, Limit: s.txLimit}
	return s
}

func (s *Store) qualify(name string) string {
	if s.schema == "" {
		return name
	}
	return s.dialect.quote(s.schema) + "." + name
}
