package idemgorm_test

import (
	"cmp"
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"
	"gorm.io/gorm"

	"github.com/idem-go/idem/idemstore/sqlstore"
)

func TestBeginFuncAndTransactionNestInEachOther(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		s := d.newService(t, gorm.Config{})
		require.NoError(t, s.do(t.Context(), nil, "m", func(ctx context.Context) error {
			orm := s.orm.WithContext(ctx)
			for note, result := range map[string]error{"kept": nil, "undone": errOwn} {
				require.Equal(t, result, sqlstore.BeginFunc(ctx, s.db, nil, func(*sql.Tx) error {
					return cmp.Or(orm.Transaction(func(tx *gorm.DB) error { return tx.Create(&entry{Msg: "m", Note: note}).Error }), result)
				}))
				require.Equal(t, result, orm.Transaction(func(*gorm.DB) error {
					return cmp.Or(sqlstore.BeginFunc(ctx, s.db, nil, func(tx *sql.Tx) error {
						_, err := tx.ExecContext(ctx, "INSERT INTO entries (msg, note, cents) VALUES ('m', 'sql "+note+"', 0)")
						return err
					}), result)
				}))
			}
			return nil
		}))
		require.Error(t, s.do(t.Context(), nil, "crossed", func(ctx context.Context) error {
			var tx *gorm.DB
			require.NoError(t, sqlstore.BeginFunc(ctx, s.db, nil, func(*sql.Tx) error {
				tx = s.orm.WithContext(ctx).Begin()
				return tx.Create(&entry{Msg: "m", Note: "crossed"}).Error
			}))
			tx.Rollback()
			return nil
		}))
		require.Equal(t, []string{"kept=0", "sql kept=0"}, s.rows(t, "m")["m"])
	})
}
