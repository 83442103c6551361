package main

import (
	"context"
	"crypto/rand"
	"database/sql"

	"gorm.io/gorm"

	"github.com/idem-go/idem/idemstore/sqlstore"
)

type txKey struct{}

// begin lets GORM begin the inbox's transaction, and puts it into the handler's context.
func begin(orm *gorm.DB) sqlstore.Begin {
	return func(ctx context.Context, work func(context.Context, sqlstore.Tx) error) error {
		return orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			conn := tx.Statement.ConnPool.(gorm.Tx)
			if prepared, ok := conn.(*gorm.PreparedStmtTX); ok {
				conn = prepared.Tx // MySQL can't prepare a SAVEPOINT
			}
			tx = tx.Session(&gorm.Session{Context: ctx, SkipDefaultTransaction: true})
			tx.Statement.ConnPool = &nestedTx{Tx: conn}
			return work(context.WithValue(ctx, txKey{}, tx), conn)
		})
	}
}

// session returns the transaction that ctx belongs to, or else orm. Write it wherever you wrote
// orm.WithContext(ctx), which is always outside the transaction.
func session(ctx context.Context, orm *gorm.DB) *gorm.DB {
	if tx, ok := ctx.Value(txKey{}).(*gorm.DB); ok {
		return tx.WithContext(ctx)
	}
	return orm.WithContext(ctx)
}

// nestedTx turns the handler's Begin into a savepoint, and its Commit and Rollback end only that.
// Otherwise they would commit the message's claim before the work is done.
type nestedTx struct {
	gorm.Tx
	savepoint string // empty if there is none to end
}

func (n *nestedTx) BeginTx(ctx context.Context, _ *sql.TxOptions) (gorm.ConnPool, error) {
	inner := &nestedTx{Tx: n.Tx, savepoint: "sp" + rand.Text()}
	_, err := n.ExecContext(ctx, "SAVEPOINT "+inner.savepoint)
	return inner, err
}

func (n *nestedTx) Commit() error   { return n.end("RELEASE SAVEPOINT ") }
func (n *nestedTx) Rollback() error { return n.end("ROLLBACK TO SAVEPOINT ") }

func (n *nestedTx) end(statement string) error {
	if n.savepoint == "" {
		return gorm.ErrInvalidTransaction
	}
	_, err := n.ExecContext(context.Background(), statement+n.savepoint)
	if err == nil {
		n.savepoint = ""
	}
	return err
}
