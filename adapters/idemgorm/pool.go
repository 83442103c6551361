package idemgorm

import (
	"context"
	"database/sql"
	"sync/atomic"

	"gorm.io/gorm"

	"github.com/idem-go/idem/internal/sqlrun"
)

const warnPrepared = "idemgorm: a statement with the handler's context was prepared on the pool, and commits alone; " +
	"send it through orm.Statement.ConnPool, and set PrepareStmt in gorm.Config instead of a Session"

// pool takes the place of the *sql.DB, and routes what runs no callbacks: Begin, and the statements
// that gen or the program sends to a ConnPool.
type pool struct {
	db            *sql.DB
	outside       gorm.ConnPool // gets what belongs to no run: db, or GORM's cache of prepared statements
	fillsCache    bool          // that cache prepares here, and keeps the statements for every context
	warnedOfBegin *atomic.Bool
}

// connFor returns the connection of a statement.
func (p *pool) connFor(ctx context.Context, query string, kindOf func(string) kind) gorm.ConnPool {
	if r := p.runOf(ctx); r != nil {
		return &conn{run: r, kind: kindOf(query)}
	}
	return p.outside
}

// ExecContext implements [gorm.ConnPool].
func (p *pool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return p.connFor(ctx, query, rawExecKind).ExecContext(ctx, query, args...)
}

// QueryContext implements [gorm.ConnPool].
func (p *pool) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	return p.connFor(ctx, query, rawQueryKind).QueryContext(ctx, query, args...)
}

// QueryRowContext implements [gorm.ConnPool].
func (p *pool) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	return p.connFor(ctx, query, rawQueryKind).QueryRowContext(ctx, query, args...)
}

// PrepareContext implements [gorm.ConnPool].
func (p *pool) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	if !p.fillsCache {
		return p.connFor(ctx, query, rawQueryKind).PrepareContext(ctx, query)
	}
	if r := p.runOf(ctx); r != nil {
		r.scope.Warn(ctx, warnPrepared)
	}
	return p.db.PrepareContext(ctx, query)
}

// GetDBConn implements [gorm.GetDBConnector].
func (p *pool) GetDBConn() (*sql.DB, error) { return p.db, nil }

// Ping is a method of GORM's cache, whose place the pool may have taken.
func (p *pool) Ping() error { return p.db.PingContext(context.Background()) }

// BeginTx implements [gorm.ConnPoolBeginner].
func (p *pool) BeginTx(ctx context.Context, opts *sql.TxOptions) (gorm.ConnPool, error) {
	if r := p.runOf(ctx); r != nil {
		return r.begin(ctx, opts, kind{writes: true})
	}
	if cache, ok := p.outside.(*gorm.PreparedStmtDB); ok {
		return cache.BeginTx(ctx, opts)
	}
	return p.db.BeginTx(ctx, opts)
}

// runOf returns the run that ctx belongs to, or nil if GORM is to work as without the plugin.
func (p *pool) runOf(ctx context.Context) *run {
	scope := sqlrun.Find(ctx, p.db)
	if scope == nil {
		return nil
	}
	tx := scope.Tx()
	if tx == nil {
		if !p.warnedOfBegin.Swap(true) {
			scope.Warn(ctx, "idemgorm: the plugin does nothing under InTx, so orm.WithContext(ctx) commits alone; use InSQLTx")
		}
		return nil
	}
	return scope.Attach(func() sqlrun.Checker { return &run{scope: scope, tx: tx, pool: p} }).(*run)
}
