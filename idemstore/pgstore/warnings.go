package pgstore

import (
	"context"
	"fmt"
	"runtime"
	"strings"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// These are warnings, and not errors, since programs that work also do such things.
const (
	warnRefused = "pgstore: work has succeeded, but one of its calls failed because rows were open; " +
		"collect the rows first, and make no calls from goroutines"
	warnLateCall = "pgstore: a call failed because its work had returned; " +
		"wait for goroutines, or start them in pgstore.AfterCommit and use the pool"
	warnAlternates = "pgstore: work alternates between two savepoints, which unlike transactions don't lock each other out; " +
		"end one before you begin the next"
	warnUpdateBeside = "pgstore: a savepoint has updated rows after an UPDATE beside it, so an update may be lost; " +
		"end the savepoint before other writes, and make no calls from goroutines"
	warnUndone = "pgstore: the rollback of a savepoint has also undone a write or an event that was made beside it; " +
		"if that should stay, make it after the Rollback"
	warnUnended = "pgstore: a savepoint had neither Commit nor Rollback, so its writes were committed with the work; " +
		"defer its Rollback"
	warnUnderClaimFirst = "pgstore: work under a ClaimFirst writes or enqueues in the transaction around it, " +
		"which is lost if that fails, since the retry skips the work; write and enqueue after Once has returned"
)

// warnOnce logs a warning once for each call site, which is the value of the attribute key.
func (s *Store) warnOnce(ctx context.Context, msg, key, site string) {
	if _, known := s.warnedSites.LoadOrStore([2]string{msg, site}, nil); !known {
		sqlcommon.Warn(ctx, s.logger, msg, key, site)
	}
}

// callSite is a stack that is deep enough to reach the program's own code.
type callSite [16]uintptr

func callers() (site callSite) {
	runtime.Callers(2, site[:])
	return site
}

// String returns the file and line of the innermost call that is neither idemstore's nor pgx's.
func (c callSite) String() string {
	frames := runtime.CallersFrames(c[:])
	for {
		frame, more := frames.Next()
		ours := strings.HasPrefix(frame.Function, "github.com/idem-go/idem/idemstore") && !strings.HasSuffix(frame.File, "_test.go")
		if !more || !ours && !strings.HasPrefix(frame.Function, "github.com/jackc/pgx") {
			return fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
}
