package sqlstore

import (
	"context"
	"strings"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// sweep deletes some expired claims.
func (s *Store) sweep(ctx context.Context) (deleted int64, err error) {
	return callIn(ctx, s.timeout, s.maintain, func(ctx context.Context, tx Tx) (int64, error) {
		result, err := tx.ExecContext(ctx, s.sql.sweep.text)
		if sqlcommon.MySQLNumber(err) == mysqlNoSuchIndex { // a view, or a table whose id is only UNIQUE
			result, err = tx.ExecContext(ctx, strings.Replace(s.sql.sweep.text, mysqlIndexHint, "", 1))
		}
		if err != nil {
			return 0, err
		}
		return result.RowsAffected()
	})
}

func (s *Store) warnSweep(ctx context.Context, err error) {
	sqlcommon.Warn(ctx, s.logger, "sqlstore: expired claims can't be deleted", "table", s.table, "error", err)
}
