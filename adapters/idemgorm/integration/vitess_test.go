package idemgorm_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"gorm.io/driver/mysql"
	"gorm.io/gorm"

	"github.com/idem-go/idem/adapters/idemgorm"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestVitessNestedTransactions(t *testing.T) {
	type account struct{ ID, Cents int64 }
	for _, keyspace := range []string{"one", "four"} {
		orm, err := gorm.Open(mysql.Open(testkit.VitessKeyspace(t, keyspace)))
		require.NoError(t, err)
		db, err := orm.DB()
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		s := &service{store: sqlstore.New(db, sqlstore.Vitess)}
		require.NoError(t, errors.Join(orm.Use(idemgorm.Plugin{}), s.store.Migrate(t.Context()),
			orm.Exec("CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint)").Error, orm.Create(&account{ID: 5}).Error))
		work := func(ctx context.Context) error {
			credit := func(tx *gorm.DB) error {
				return tx.Model(&account{ID: 5}).Update("cents", gorm.Expr("cents + 1")).Error
			}
			for _, result := range []error{nil, errOwn} {
				require.Equal(t, result, orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error { return cmp.Or(credit(tx), result) }))
				require.Equal(t, result, sqlstore.BeginFunc(ctx, db, nil, func(*sql.Tx) error { return cmp.Or(credit(orm.WithContext(ctx)), result) }))
			}
			return nil
		}
		for range 2 {
			require.NoError(t, s.do(sqlstore.OnShard(t.Context(), "5"), nil, "m", work))
		}
		var got account
		require.NoError(t, orm.Take(&got, 5).Error)
		require.EqualValues(t, 2, got.Cents, keyspace)
	}
}
