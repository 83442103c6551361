package sqlstore

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// createAttempts allows for a CREATE that fails because another node is running the same one.
const createAttempts = 3

// Migrate creates the table if it is missing, and on PostgreSQL the schema of [WithSchema]. Any
// number of nodes may call it at once, at every start: where the table is there, it needs no right
// to create one.
//
// It doesn't alter an existing table. It returns an error if that can't hold claims, and logs a
// warning for a missing index or another column type. On PostgreSQL without WithSchema it also warns
// if pgstore, whose default is the schema public, would use another table. On Citus and Galera it warns if
// work can commit without its claim. On [Vitess] it also checks the VSchema and transaction_mode.
func (s *Store) Migrate(ctx context.Context) error {
	if err := s.layout.Check("sqlstore"); err != nil {
		return err
	}
	err := sqlcommon.RetryLocked(ctx, s.timeout, func(ctx context.Context) error {
		_, err := sqlcommon.Call(ctx, s.timeout.OrDeadline(ctx), func(ctx context.Context) (struct{}, error) {
			return struct{}{}, sqlcommon.RetryBusy(ctx, func() error { return s.migrate(ctx) })
		})
		return err
	})
	if err != nil {
		return fmt.Errorf("sqlstore: migrate %s: %w", s.table, s.explainVitess(err))
	}
	s.warnOfCitus(ctx, claimsTable.name)
	s.warnOfGalera(ctx)
	return nil
}

func (s *Store) migrate(ctx context.Context) (err error) {
	if s.isVitess() {
		return cmp.Or(s.migrateVitess(ctx, s.dialect.schema, claimsTable), requireSingleMode(ctx, s.db))
	}
	if s.dialect.name == PostgreSQL.name && s.schema == "" {
		if err := s.checkSearchPath(ctx); err != nil {
			return err
		}
	}
	for range createAttempts {
		var columns []sqlcommon.Column
		if columns, err = s.readColumns(ctx); err != nil {
			continue
		}
		if len(columns) > 0 {
			return s.checkTable(ctx, columns)
		}
		err = s.maintain(ctx, func(ctx context.Context, tx Tx) error { return s.dialect.createTable(s, ctx, tx) })
		if err == nil || sqlcommon.IsLocked(err) {
			return err
		}
	}
	return err
}

// readColumns returns nothing if the table is missing.
func (s *Store) readColumns(ctx context.Context) (columns []sqlcommon.Column, err error) {
	args := s.sql.columns.args(values{"table": s.table, "schema": sql.NullString{String: s.schema, Valid: s.schema != ""}})
	err = s.standalone(ctx, func(ctx context.Context, tx Tx) error {
		columns = nil
		return scanRows(ctx, tx, s.sql.columns.text, args, func(rows *sql.Rows) error {
			var c sqlcommon.Column
			err := rows.Scan(c.Fields()...)
			columns = append(columns, c)
			return err
		})
	})
	return columns, err
}

func (s *Store) checkTable(ctx context.Context, columns []sqlcommon.Column) error {
	warnings, err := sqlcommon.CheckTable(columns, s.dialect.types)
	for _, warning := range warnings {
		sqlcommon.Warn(ctx, s.logger, "sqlstore: the table differs from Schema", "table", s.table, "difference", warning)
	}
	return err
}

func splitScript(script string) []string { return strings.Split(strings.TrimSpace(script), ";\n") }

// createQualified creates the table on MySQL and SQLite, where the schema goes before the name of
// each thing that is created.
func (s *Store) createQualified(ctx context.Context, tx Tx) error {
	texts := splitScript(s.dialect.schema)
	for i, text := range texts {
		texts[i] = strings.Replace(text, "IF NOT EXISTS ", "IF NOT EXISTS "+s.qualify(""), 1)
	}
	return execScript(ctx, tx, texts...)
}
