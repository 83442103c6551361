// Package sqlrun is the seam between sqlstore and idemgorm, which sends GORM's statements in
// sqlstore's transactions. The two modules are upgraded separately, so the interfaces get no new
// methods.
package sqlrun

import (
	"context"
	"database/sql"
)

// Find returns the run whose transaction on db ctx belongs to, or nil. sqlstore sets it in its init
// function.
var Find func(ctx context.Context, db *sql.DB) Run

// Run is one run of work in a transaction of sqlstore.
type Run interface {
	// Tx returns the transaction, or nil if the program's own Begin has begun it.
	Tx() Tx
	// Isolation returns the level that the transaction is known to have at least.
	Isolation() sql.IsolationLevel
	// HasDefaultSnapshot reports whether the transaction has the server's default level on MySQL, at
	// which all its plain reads see one snapshot.
	HasDefaultSnapshot() bool
	// Attach returns the run's Checker. The first call makes it with newChecker.
	Attach(newChecker func() Checker) Checker
	// NoteWrite warns if a retry may skip the write that is about to be made with ctx.
	NoteWrite(ctx context.Context)
	// Warn logs msg to the store's logger, once for each call site in the program.
	Warn(ctx context.Context, msg string)
}

// Tx has the methods of a *sql.Tx that don't end it.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt
}

// Checker checks how the work uses its transaction.
type Checker interface {
	// Enqueue calls write, which writes events in the transaction, unless it refuses them.
	Enqueue(ctx context.Context, write func() error) error
	// End is called with the work's error when the work has returned. It returns the run's error.
	End(workErr error) error
}

// Refusal is the error of work that has asked for more than one connection can do. It is no outage,
// even if the connection was lost over it.
type Refusal string

func (r Refusal) Error() string { return string(r) }
