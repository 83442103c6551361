package sqlcommon

import (
	"context"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/idem-go/idem/idemstore/internal/sqlerr"
	"github.com/idem-go/idem/internal/backoff"
)

// SQLState is [sqlerr.SQLState].
func SQLState(err error) string { return sqlerr.SQLState(err) }

// MySQLNumber is [sqlerr.MySQLNumber].
func MySQLNumber(err error) int { return sqlerr.MySQLNumber(err) }

// IsConflict is [sqlerr.IsConflict].
func IsConflict(err error) bool { return sqlerr.IsConflict(err) }

const (
	classShutdown       = "57P" // the server has ended the session
	notSupported        = "0A000"
	readOnlyTransaction = "25006"
	idleTimeout         = "25P03"
	transactionTimeout  = "25P04"
	queryCanceled       = "57014" // lib/pq returns it when a context ends
	cannotConnectNow    = "57P03"

	mysqlShutdown            = 1053
	mysqlReadOnlyOption      = 1290
	mysqlReadOnlyTransaction = 1792
	mysqlReadOnlyMode        = 1836
	mysqlKilled              = 1927
	mysqlIdleTimeout         = 4031
)

// IsReadOnly reports whether a write was refused because the server or the session is read-only.
func IsReadOnly(err error) bool {
	if err == nil {
		return false
	}
	switch MySQLNumber(err) {
	case mysqlReadOnlyOption: // or another option, such as --secure-file-priv
		return strings.Contains(err.Error(), "read-only")
	case mysqlReadOnlyTransaction, mysqlReadOnlyMode:
		return true
	}
	state := SQLState(err)
	// A standby refuses lib/pq's BEGIN READ WRITE.
	return state == readOnlyTransaction || state == notSupported && strings.Contains(err.Error(), "read-write mode")
}

// IsCommitRefused reports whether the error of a COMMIT proves that nothing was committed. Any error
// of PostgreSQL does, unless it is about the connection or the server itself.
func IsCommitRefused(err error) bool {
	if state := SQLState(err); state != "" {
		inDoubt := []string{"08", "40003", "53", "57", "58", "XX"}
		return !slices.ContainsFunc(inDoubt, func(class string) bool { return strings.HasPrefix(state, class) })
	}
	return IsConflict(err) || IsReadOnly(err) || isSessionTimeout(err) ||
		err != nil && strings.Contains(err.Error(), "FOREIGN KEY constraint failed") // SQLite
}

// isSchemaError reports whether a statement was refused for lack of a table, a column or a
// privilege. That is class 42 of SQLSTATE, which MySQL has in its text.
func isSchemaError(err error) bool {
	return strings.HasPrefix(SQLState(err), "42") || MySQLNumber(err) != 0 && strings.Contains(err.Error(), " (42") ||
		strings.Contains(err.Error(), "no such table") // SQLite
}

// IsDisconnect reports whether a database driver's error says that its connection was lost, or
// ended by the server. A connection that couldn't be made is not one.
func IsDisconnect(err error) bool {
	if err == nil {
		return false
	}
	var network *net.OpError
	if errors.As(err, &network) {
		return network.Op != "dial"
	}
	if number := MySQLNumber(err); number != 0 {
		return number == mysqlShutdown || number == mysqlKilled
	}
	if state := SQLState(err); state != "" {
		return strings.HasPrefix(state, classShutdown) && state != cannotConnectNow
	}
	return errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, driver.ErrBadConn) ||
		strings.HasSuffix(err.Error(), "invalid connection") || // go-sql-driver/mysql
		strings.HasSuffix(err.Error(), "conn closed") // pgx
}

// IsUnreachable reports whether a connection was lost, or couldn't be made.
func IsUnreachable(err error) bool {
	var network *net.OpError
	return errors.As(err, &network) || IsDisconnect(err) || SQLState(err) == cannotConnectNow
}

// IsTimeout reports whether work has run out of time. Only earlier releases of the stores call it.
func IsTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || isSessionTimeout(err)
}

func isSessionTimeout(err error) bool {
	return SQLState(err) == idleTimeout || SQLState(err) == transactionTimeout || MySQLNumber(err) == mysqlIdleTimeout
}

// immediateRetries is how often a conflict is retried without backoff. The winner has usually
// committed by the time the loser hears of it.
const immediateRetries = 3

// RetryConflicts runs a whole transaction, such as a statement that commits by itself, until it
// ends without a conflict or ctx ends.
func RetryConflicts(ctx context.Context, run func() error) error { return retry(ctx, IsConflict, run) }

// RetryBusy runs a migration until it doesn't find an SQLite database locked, or ctx ends. SQLite
// ignores the busy timeout while connections turn a new file to WAL.
func RetryBusy(ctx context.Context, run func() error) error { return retry(ctx, sqlerr.IsBusy, run) }

func retry(ctx context.Context, isPassing func(error) bool, run func() error) error {
	for attempt := 1; ; attempt++ {
		err := run()
		if !isPassing(err) {
			return err
		}
		if attempt <= immediateRetries {
			continue
		}
		if !backoff.Sleep(ctx, backoff.Exponential(attempt-immediateRetries, time.Millisecond, 100*time.Millisecond)) {
			return errors.Join(ctx.Err(), err)
		}
	}
}
