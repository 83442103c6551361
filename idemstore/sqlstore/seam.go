package sqlstore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/sqlrun"
)

func init() {
	sqlrun.Find = func(ctx context.Context, db *sql.DB) sqlrun.Run {
		if scope := openScope(ctx, db); scope != nil {
			return scope
		}
		return nil
	}
}

// Tx implements [sqlrun.Run].
func (s *txScope) Tx() sqlrun.Tx {
	if s.runner.callSite == "" {
		return nil
	}
	return s.use().(sqlrun.Tx)
}

// Isolation implements [sqlrun.Run]. MySQL's default is stricter than READ COMMITTED, but many
// servers are set to that level.
func (s *txScope) Isolation() sql.IsolationLevel {
	switch {
	case s.store.dialect.name == SQLite.name:
		return sql.LevelSerializable
	case s.hasDefaultLevel():
		return sql.LevelReadCommitted
	}
	return s.runner.opts.Isolation
}

// HasDefaultSnapshot implements [sqlrun.Run].
func (s *txScope) HasDefaultSnapshot() bool {
	return s.store.dialect.isMySQL() && s.hasDefaultLevel()
}

func (s *txScope) hasDefaultLevel() bool {
	return s.runner.opts == nil || s.runner.opts.Isolation == sql.LevelDefault
}

// Attach implements [sqlrun.Run].
func (s *txScope) Attach(newChecker func() sqlrun.Checker) sqlrun.Checker {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.checker == nil {
		s.checker = newChecker()
		if s.returned {
			_ = s.checker.End(nil) // it has seen nothing that could fail the run
		}
	}
	return s.checker
}

// NoteWrite implements [sqlrun.Run]. A ClaimFirst that began inside the transaction keeps its claim
// when the transaction is rolled back.
func (s *txScope) NoteWrite(ctx context.Context) {
	inner, underClaimFirst := ctxvalue.Get[any](ctx, ctxvalue.ClaimFirstKey{})
	if !underClaimFirst {
		return
	}
	if around, _ := ctxvalue.Get[any](s.workCtx, ctxvalue.ClaimFirstKey{}); inner != around {
		s.Warn(ctx, "sqlstore: work under ClaimFirst writes a row or an event in the transaction around it; "+
			"if that is rolled back, the retry skips the work and the write is lost: write after Once has returned")
	}
}

// Warn implements [sqlrun.Run].
func (s *txScope) Warn(ctx context.Context, msg string) { s.store.warnOnce(ctx, programSite(), msg) }

// enqueue calls write, which writes events in the transaction.
func (s *txScope) enqueue(ctx context.Context, write func() error) error {
	s.NoteWrite(ctx)
	s.mu.Lock()
	checker := s.checker
	s.mu.Unlock()
	if checker == nil {
		return write()
	}
	return checker.Enqueue(ctx, write)
}

// end returns the error of a run whose work has returned workErr.
func (s *txScope) end(workErr error) error {
	s.mu.Lock()
	s.returned = true
	checker, failure := s.checker, s.failure
	if s.savepoints > 0 {
		failure = errBeside
	}
	s.mu.Unlock()
	if checker != nil {
		workErr = checker.End(workErr)
	}
	return withFailure(workErr, failure)
}

func isRefusal(err error) bool { return err != nil && errors.As(err, new(sqlrun.Refusal)) }

// libraries are the prefixes of the functions between a program's call and its statement.
var libraries = []string{"gorm.io/", "github.com/idem-go/idem/adapters/idemgorm.", "github.com/idem-go/idem/idemstore/sqlstore."}

// programSite returns the file and line of the nearest caller outside of the libraries.
func programSite() string {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, more := frames.Next()
		if !more || !slices.ContainsFunc(libraries, func(prefix string) bool { return strings.HasPrefix(frame.Function, prefix) }) {
			return fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
}
