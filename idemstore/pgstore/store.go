package pgstore

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// Store keeps claims in a table of a PostgreSQL database, version 14 or newer. It is an
// [idemstore.Store], and [Store.InTx] makes a claim part of the work's own transaction.
// Any number of goroutines may use it.
//
// Under a shared guard, concurrent claims and completions share a statement and a commit, so a small
// pool is enough. No call returns before its commit. If such a group fails, or waits 10 ms for a
// locked row, each of its calls is repeated alone. A query tracer sees a group under the context of
// its first call. A pool with a PrepareConn or BeforeAcquire hook gets no groups, since the hook may
// depend on the caller.
type Store struct {
	pool    *pgxpool.Pool
	conns   int32 // the most that the pool may have
	schema  string
	table   string // with its schema, quoted
	locks   sqlcommon.LockSpace
	window  time.Duration
	layout  sqlcommon.Layout
	timeout sqlcommon.Timeout
	sql     statements
	logger  *slog.Logger // nil: the default

	schemaNamed bool // by WithSchema
	sweeper     *sqlcommon.Sweeper
	swept       *sweepState
	poolWatch   *sqlcommon.PoolWatch
	txLimit     *sqlcommon.TxLimit // nil: none
	groups      *groupCommitter    // nil: each write commits alone
	acquired    *atomic.Uint64     // how many connections its transactions have got
	warnedSites *sync.Map          // the call sites that warnOnce has named
}

// Option sets up a Store.
type Option func(*Store)

// WithSchema names the schema that the table is in. The default is public, whatever the search
// path is.
//
// To share claims with sqlstore, give both stores the same schema. Otherwise they may miss each other's
// duplicates.
func WithSchema(name string) Option {
	return func(s *Store) { s.schema, s.schemaNamed = name, true }
}

// WithLogger sets where the store's warnings go. The default is [slog.Default].
func WithLogger(logger *slog.Logger) Option {
	return func(s *Store) { s.logger = logger }
}

// WithWindow sets how long [Store.First] and [idemstore.Inbox] remember a message. It must be
// longer than the broker may take to deliver the message again. The default is a week.
func WithWindow(d time.Duration) Option {
	return func(s *Store) { s.window = d }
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
// A Run inside the work of another on the same pool doesn't count. Neither do
// [Store.First], [idemstore.ClaimFirst], the deletion of expired claims or the outbox.
//
// The limit is the store's, so the limits of stores that share a pool add up. A handler that calls an
// endpoint of its own service needs a second transaction, so n such handlers can still wait for each other.
// On a pool of one connection the option doesn't help.
func WithMaxTransactions(n int) Option {
	return func(s *Store) { s.txLimit = sqlcommon.NewTxLimit(n) }
}

// New returns a store on pool. It doesn't connect. Before its first use the table must be
// there: see [Store.Migrate].
func New(pool *pgxpool.Pool, opts ...Option) *Store {
	s := &Store{pool: pool, conns: pool.Config().MaxConns, schema: "public", window: sqlcommon.DefaultWindow, timeout: sqlcommon.DefaultTimeout}
	for _, opt := range opts {
		opt(s)
	}
	sqlcommon.WarnOfUnits(s.logger, "pgstore", s.window, s.timeout)
	s.table = sqlcommon.PostgresTable(s.schema)
	s.locks = sqlcommon.NewLockSpace(s.schema)
	s.sql = statementsFor(s.table)
	s.sweeper = &sqlcommon.Sweeper{Delete: s.sweep, Warn: s.warnSweep, PoolSize: func() int { return int(s.conns) }}
	s.poolWatch = &sqlcommon.PoolWatch{Store: "pgstore", Logger: s.logger, Stats: s.poolStats, Limit: s.txLimit}
	s.swept = new(sweepState)
	s.warnedSites = new(sync.Map)
	s.acquired = new(atomic.Uint64)
	s.groups = newGroupCommitter(s)
	return s
}
