package idemgorm_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	driver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/mysql"
	"gorm.io/gorm"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// TestRollbackAtEachStatement has a handler that relies on its first write after a nested transaction has
// failed. GORM drops the error of that savepoint's rollback.
func TestRollbackAtEachStatement(t *testing.T) {
	t.Parallel()
	s := database{dialect: sqlstore.MySQL, create: func(t testing.TB) gorm.Dialector {
		_, dsn := testkit.MySQLDatabase(t)
		return mysql.New(mysql.Config{Conn: testkit.OpenLikeGalera(t, driver.MySQLDriver{}, dsn)})
	}}.newService(t, gorm.Config{})
	testkit.EachRollback(t, func(ctx context.Context, n int) {
		id := fmt.Sprintf("%03d", n)
		work := func(ctx context.Context) error {
			orm := s.orm.WithContext(ctx)
			if err := orm.Create(&entry{Msg: id, Note: "paid"}).Error; err != nil {
				return err
			}
			if err := orm.Transaction(func(*gorm.DB) error { return errOwn }); !errors.Is(err, errOwn) {
				return err
			}
			return errors.Join(orm.Take(new(entry), "msg = ?", id).Error, s.enqueue(ctx, id))
		}
		if err := s.do(ctx, nil, id, work); err != nil {
			require.True(t, idem.IsTransient(err), "statement %d: %v", n, err)
			require.NoError(t, s.do(t.Context(), nil, id, work))
		}
		require.Equal(t, []string{"paid=0", "event"}, s.rows(t, id)[id], "statement %d", n)
	})
}
