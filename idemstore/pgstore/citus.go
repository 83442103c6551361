package pgstore

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// warnOfCitus ends a Migrate that has found or created the table.
func (s *Store) warnOfCitus(ctx context.Context, table string) {
	var fault sqlcommon.CitusFault
	err := s.timeout.Do(ctx, func(ctx context.Context) error {
		return s.pool.QueryRow(ctx, sqlcommon.PostgresCitusFault, s.schema, table).Scan(&fault)
	})
	sqlcommon.WarnOfCitus(ctx, s.logger, "pgstore", pgx.Identifier{s.schema, table}.Sanitize(), fault.Of(table), err)
}
