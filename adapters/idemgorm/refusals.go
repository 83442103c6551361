package idemgorm

import "github.com/idem-go/idem/internal/sqlrun"

const (
	errAtOnce sqlrun.Refusal = "idemgorm: a statement was sent while another was running or its rows were open, " +
		"but the handler's transaction is one connection; don't use it from several goroutines, and read all rows before the next statement"
	errOverlap sqlrun.Refusal = "idemgorm: two transactions overlap, but both are savepoints on the handler's one connection; " +
		"don't use it from several goroutines, and nest with tx.Transaction instead of the outer handle"
	errIsolation sqlrun.Refusal = "idemgorm: a savepoint can't have a stricter isolation level than the handler's transaction; " +
		"lock the rows instead, in all code that changes them, or pass that level to InSQLTx if no read relies on an earlier lock"
	errUndone sqlrun.Refusal = "idemgorm: the rollback of a nested transaction has undone a write or an event from outside of it, " +
		"and the handler has succeeded; write or enqueue that after the rollback"
	errBeside sqlrun.Refusal = "idemgorm: an update through the outer handle would ignore the locks of an open nested transaction, " +
		"since both are on one connection; update through that transaction, or after it"
	errOtherConn sqlrun.Refusal = "idemgorm: a statement with the handler's context would commit alone on another connection; " +
		"don't use Connection, call WithContext before Begin or Transaction, and derive handles after Use"
	errLeftOpen sqlrun.Refusal = "idemgorm: the handler has returned while a nested transaction was open; " +
		"call Commit or Rollback on each path, and wait for goroutines"
	errLeftRunning sqlrun.Refusal = "idemgorm: the handler has returned while a statement was running or its rows were open; " +
		"close the rows, and wait for goroutines"
	errReturned sqlrun.Refusal = "idemgorm: a statement was not sent, since its handler has returned; " +
		"wait for goroutines, or start them in sqlstore.AfterCommit"
	errOwnEnd sqlrun.Refusal = "idemgorm: a BEGIN, COMMIT or ROLLBACK as SQL would end the handler's transaction; " +
		"call Transaction or Begin, which make a savepoint"
	errResolver sqlrun.Refusal = "idemgorm: dbresolver would send statements past the handler's transaction; " +
		"open a GORM handle without it for the handlers"
)
