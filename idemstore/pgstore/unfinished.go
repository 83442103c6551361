package pgstore

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/paging"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

var _ idemstore.Inspector = (*Store)(nil)

// ListUnfinished implements [idemstore.Inspector]. It may read the whole table, and locks no row.
// [WithCallTimeout] doesn't apply, since a large table takes long: give ctx a deadline.
func (s *Store) ListUnfinished(ctx context.Context, cursor string, limit int) (idemstore.Page, error) {
	after, err := paging.Parse(cursor, limit)
	if err != nil {
		return idemstore.Page{}, s.wrapError("list", err)
	}
	query := `SELECT id, token, fingerprint, ` + microsLeft + ` FROM ` + s.table + `
		WHERE id > $1 AND NOT done AND expires_at > now() ORDER BY id LIMIT $2`
	var claims []idemstore.Record
	err = s.retry(ctx, "list", func() error {
		// At SERIALIZABLE, reading the whole table could have other transactions aborted.
		return pgx.BeginTxFunc(ctx, s.pool, readCommitted, func(tx pgx.Tx) (err error) {
			rows, _ := tx.Query(ctx, query, after, limit) // CollectRows returns the error
			claims, err = pgx.CollectRows(rows, scanUnfinished)
			return err
		})
	})
	if err != nil {
		return idemstore.Page{}, err
	}
	return sqlcommon.PageOf(claims, limit), nil
}

func scanUnfinished(row pgx.CollectableRow) (rec idemstore.Record, err error) {
	var id, token, fingerprint []byte
	var left int64
	err = row.Scan(&id, &token, &fingerprint, &left)
	rec.Claim, rec.Left = sqlcommon.ClaimOf(id, token, fingerprint), max(time.Duration(left), 1)*time.Microsecond
	return rec, err
}

// ForgetUnfinished implements [idemstore.Inspector].
func (s *Store) ForgetUnfinished(ctx context.Context, c idemstore.Claim) (bool, error) {
	query := `DELETE FROM ` + s.table + ` WHERE id = $1 AND token = $2 AND NOT done AND expires_at > clock_timestamp()`
	return s.exec(ctx, "forget", query, c.ID[:], c.Token[:])
}
