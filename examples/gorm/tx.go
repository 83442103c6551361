package main

import (
	"context"

	"gorm.io/gorm"

	"github.com/idem-go/idem/idemstore/sqlstore"
)

type txKey struct{}

// begin lets GORM begin the inbox's transaction, and puts it into the handler's context.
func begin(orm *gorm.DB) sqlstore.Begin {
	return func(ctx context.Context, work func(context.Context, sqlstore.Tx) error) error {
		return orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			return work(context.WithValue(ctx, txKey{}, tx), tx.Statement.ConnPool)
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
