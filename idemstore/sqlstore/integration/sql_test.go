package sqlstore_test

import (
	"context"
	"database/sql"
	"strings"

	. "github.com/idem-go/idem/idemstore/sqlstore"
)

// nameOf tells dialects apart, which aren't comparable.
func nameOf(d Dialect) string {
	return map[string]string{PostgreSQL.Schema(): "PostgreSQL", MySQL.Schema(): "MySQL", SQLite.Schema(): "SQLite", Vitess.Schema(): "MySQL"}[d.Schema()]
}

func (d database) quote(name string) string {
	mark := `"`
	if nameOf(d.dialect) == "MySQL" {
		mark = "`"
	}
	return mark + strings.ReplaceAll(name, mark, mark+mark) + mark
}

func scanRows(ctx context.Context, tx Tx, text string, args []any, scan func(*sql.Rows) error) error {
	rows, err := tx.QueryContext(ctx, text, args...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := scan(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}

func execScript(ctx context.Context, tx Tx, texts ...string) error {
	for _, text := range texts {
		if _, err := tx.ExecContext(ctx, text); err != nil {
			return err
		}
	}
	return nil
}

// wrapped is plain, but the store gets a wrapper of each transaction.
func wrapped(db *sql.DB, wrap func(Tx) Tx) Begin {
	return func(ctx context.Context, work func(context.Context, Tx) error) error {
		return plain(db)(ctx, func(ctx context.Context, tx Tx) error { return work(ctx, wrap(tx)) })
	}
}
