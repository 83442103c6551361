package sqlstore

import (
	"context"
	"database/sql"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/paging"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

var _ idemstore.Inspector = (*Store)(nil)

// ListUnfinished implements [idemstore.Inspector]. It may read the whole table, and locks no row.
// On SQLite writers may have to wait for it.
// [WithCallTimeout] doesn't apply, since a large table takes long: give ctx a deadline.
func (s *Store) ListUnfinished(ctx context.Context, cursor string, limit int) (idemstore.Page, error) {
	after, err := paging.Parse(cursor, limit)
	if err != nil {
		return idemstore.Page{}, s.wrapError("list", err)
	}
	if cursor == "" {
		after = []byte{0} // before every ID too; some drivers take an empty slice for NULL
	}
	query := s.compile(`SELECT id, token, fingerprint, REST FROM CLAIMS
		WHERE id > @after AND NOT done AND expires_at > NOW ORDER BY id LIMIT @limit`)
	args := query.args(values{"after": after, "limit": limit})
	claims, err := sqlcommon.Await(ctx, func() (claims []idemstore.Record, err error) {
		// At SERIALIZABLE, reading the whole table would block or abort other transactions.
		err = s.maintain(ctx, func(ctx context.Context, tx Tx) error {
			return scanRows(ctx, tx, query.text, args, func(rows *sql.Rows) error {
				rec, err := scanUnfinished(rows)
				claims = append(claims, rec)
				return err
			})
		})
		return claims, err
	})
	if err != nil {
		return idemstore.Page{}, s.wrapError("list", err)
	}
	return sqlcommon.PageOf(claims, limit), nil
}

func scanUnfinished(rows *sql.Rows) (idemstore.Record, error) {
	var id, token, fingerprint []byte
	var left int64
	err := rows.Scan(&id, &token, &fingerprint, &left)
	return idemstore.Record{Claim: sqlcommon.ClaimOf(id, token, fingerprint), Left: time.Duration(left) * time.Microsecond}, err
}

// ForgetUnfinished implements [idemstore.Inspector].
func (s *Store) ForgetUnfinished(ctx context.Context, c idemstore.Claim) (bool, error) {
	query := s.compile("DELETE FROM CLAIMS WHERE id = @id AND token = @token AND NOT done AND expires_at > NOW")
	return s.execStandalone(ctx, "forget", query, values{"id": c.ID[:], "token": c.Token[:]})
}
