// Package sqlerr reads the errors of database drivers without importing any. It is apart from
// sqlcommon so that idemstore can use it.
package sqlerr

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// ErrBlocked is wrapped if a statement of idem's own in the work has timed out. That costs the
// connection, but the usual cause is another transaction's lock, such as a migration's.
var ErrBlocked = errors.New("its table may be locked")

// ErrConflict stands for the error of a conflict that the server has failed to report.
var ErrConflict = errors.New("the database has rolled the transaction back for the sake of another")

// ErrShardKey is wrapped if a message's key is one that no shard can take, so that no retry will help.
var ErrShardKey = errors.New("the shard key is invalid")

// SQLState returns the code of a PostgreSQL server's error, or "" if err isn't one.
func SQLState(err error) string {
	var coded interface{ SQLState() string } // pgx, lib/pq
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	var fields interface{ Field(byte) string } // bun's pgdriver
	if errors.As(err, &fields) {
		return fields.Field('C')
	}
	return ""
}

var mysqlError = regexp.MustCompile(`(?:^|\s)Error (\d{4})[ :]`)

// MySQLNumber returns the number of a MySQL or MariaDB server's error, or 0 if err isn't one. It
// reads the text, since the driver's error has no method for it.
func MySQLNumber(err error) int {
	if err == nil {
		return 0
	}
	match := mysqlError.FindStringSubmatch(err.Error())
	if match == nil {
		return 0
	}
	number, _ := strconv.Atoi(match[1])
	return number
}

const (
	classRollback      = "40" // serialization failure, deadlock
	mysqlRecordChanged = 1020 // MariaDB's serialization failure
	mysqlDeadlock      = 1213
)

// IsConflict reports whether the server has rolled a transaction back for the sake of another.
func IsConflict(err error) bool {
	number := MySQLNumber(err)
	return strings.HasPrefix(SQLState(err), classRollback) || number == mysqlDeadlock || number == mysqlRecordChanged ||
		errors.Is(err, ErrConflict)
}

// IsAborted reports whether PostgreSQL has refused a statement because an earlier one had failed.
func IsAborted(err error) bool { return SQLState(err) == "25P02" }

const (
	lockNotAvailable = "55P03" // lock_timeout, NOWAIT
	mysqlLockTimeout = 1205    // also MariaDB's NOWAIT
	mysqlLockNoWait  = 3572
	sqliteBusy       = "database is locked" // SQLite's own text, as its drivers have no method in common
)

// IsLockTimeout reports whether a statement has given up on another transaction's lock. Unlike a
// conflict, that may leave its own transaction open.
func IsLockTimeout(err error) bool {
	number := MySQLNumber(err)
	return SQLState(err) == lockNotAvailable || number == mysqlLockTimeout || number == mysqlLockNoWait || IsBusy(err)
}

// IsBusy reports whether SQLite has found its database locked.
func IsBusy(err error) bool { return err != nil && strings.Contains(err.Error(), sqliteBusy) }
