package sqlstore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/idemstore/internal/sqloutbox"
)

// vindexColumns has the column by which each table must be sharded. The leases are read on a named shard.
var vindexColumns = map[string]string{claimsTable.name: "shard_key", messagesTable.name: "msg_key"}

// migrateVitess sends no DDL if the tables exist, since many keyspaces accept it only from their own tools.
func (s *Store) migrateVitess(ctx context.Context, schema string, tables ...probedTable) error {
	pool, err := s.poolSession(ctx)
	if err != nil {
		return err
	}
	for i, t := range tables {
		columns, err := s.showColumns(ctx, pool, t)
		if err == nil && len(columns) == 0 {
			create := strings.Replace(splitScript(schema)[i], "IF NOT EXISTS ", "IF NOT EXISTS "+s.qualifyIn(pool, ""), 1)
			if err := execScript(ctx, s.db, create); err != nil {
				return fmt.Errorf(`creating %s, whose SQL "idem schema %s --dialect vitess" prints: %w`, t.name, t.part, err)
			}
			columns, err = s.showColumns(ctx, pool, t)
		}
		if err != nil {
			return err
		}
		warnings, err := s.checkVitessTable(ctx, pool, t, columns)
		for _, warning := range warnings {
			sqlcommon.Warn(ctx, s.logger, "sqlstore: the table differs from Schema", "table", s.qualify(t.name), "difference", warning)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// diagnoseVitess checks what migrateVitess does. Vitess can't plan the probes of the other dialects.
func (s *Store) diagnoseVitess(tables ...probedTable) diagnosis {
	return func(ctx context.Context, found *findings) error {
		pool, err := s.poolSession(ctx)
		if err != nil {
			return err
		}
		for _, t := range tables {
			columns, err := s.showColumns(ctx, pool, t)
			var warnings []string
			switch {
			case errors.Is(err, errVSchema):
			case err != nil:
				return err
			case len(columns) == 0:
				found.add(s.noTableFinding(t))
				return nil
			default:
				warnings, err = s.checkVitessTable(ctx, pool, t, columns)
			}
			if errors.Is(err, errVSchema) {
				problem := strings.TrimSuffix(err.Error(), "; "+errVSchema.Error())
				found.add(idemstore.Finding{Kind: idemstore.FindingSchema, Problem: problem, Fix: errVSchema.Error()})
				err = nil
			}
			s.addDifferences(t, warnings, err, found)
		}
		if pool.namesShard() { // a relay's pool needs no mode
			return nil
		}
		err = requireSingleMode(ctx, s.db)
		if errors.Is(err, errMode) {
			found.add(idemstore.Finding{Kind: idemstore.FindingSetting, Problem: modeProblem, Fix: modeFix})
			return nil
		}
		return err
	}
}

// showColumns returns nothing if the table is missing.
func (s *Store) showColumns(ctx context.Context, pool *session, t probedTable) (columns []sqlcommon.Column, err error) {
	var primary []int
	err = scanRows(ctx, s.db, "SHOW COLUMNS FROM "+s.qualifyIn(pool, t.name), nil, func(rows *sql.Rows) error {
		var c sqlcommon.Column
		var null, key, extra string
		var defaultValue sql.NullString
		err := rows.Scan(&c.Name, &c.Type, &null, &key, &defaultValue, &extra)
		c.Name, c.NotNull, c.HasDefault = strings.ToLower(c.Name), null == "NO", defaultValue.Valid || extra != ""
		c.Unique, c.Indexed = key == "UNI", key != ""
		if key == "PRI" {
			primary = append(primary, len(columns))
		}
		columns = append(columns, c)
		return err
	})
	if len(primary) == 1 {
		columns[primary[0]].Unique = true
	}
	switch {
	case err == nil:
		return columns, nil
	case s.dialect.isMissingTable(err):
		return nil, nil
	case strings.Contains(err.Error(), "table "+t.name+" not found"): // vtgate has no shard to ask
		return nil, fmt.Errorf("the VSchema lacks %s; %w", t.name, errVSchema)
	}
	return nil, err
}

func (s *Store) checkVitessTable(ctx context.Context, pool *session, t probedTable, columns []sqlcommon.Column) (warnings []string, err error) {
	has := func(name string) bool {
		return slices.ContainsFunc(columns, func(c sqlcommon.Column) bool { return c.Name == name })
	}
	for _, name := range t.columns {
		if !has(name) {
			return nil, fmt.Errorf("%s lacks the column %s", t.name, name)
		}
	}
	if t.name == messagesTable.name && !slices.ContainsFunc(columns, func(c sqlcommon.Column) bool { return c.Name == "outbox" && c.Indexed }) {
		return nil, sqloutbox.ErrNoIndex
	}
	if t.name == claimsTable.name {
		if !has("shard_key") {
			return nil, errNoShardColumn
		}
		if warnings, err = sqlcommon.CheckTable(columns, s.dialect.types); err != nil {
			return warnings, err
		}
	}
	want, hasVindex := vindexColumns[t.name]
	if !hasVindex {
		return nil, nil
	}
	switch got, err := s.shardedBy(ctx, s.db, pool, t); {
	case err != nil && s.dialect.isMissingTable(err):
		return warnings, fmt.Errorf("the VSchema lacks %s, which must be sharded by %s; %w", t.name, want, errVSchema)
	case err != nil:
		return append(warnings, "the VSchema can't be read: "+err.Error()), nil
	case got != "" && got != want:
		return warnings, fmt.Errorf("the VSchema shards %s by %s, but must shard it by %s, "+
			"and rows that stay on their old shards are no longer found; %w", t.name, got, want, errVSchema)
	}
	return warnings, nil
}

// shardedBy returns the columns of the table's primary vindex. It is empty if tx reaches only one shard.
func (s *Store) shardedBy(ctx context.Context, tx Tx, of *session, t probedTable) (columns string, err error) {
	if of.namesShard() {
		return "", nil
	}
	err = scanRows(ctx, tx, "SHOW VSCHEMA VINDEXES ON "+s.qualify(t.name), nil, func(rows *sql.Rows) error {
		if columns != "" {
			return nil
		}
		var ignored sql.RawBytes
		return rows.Scan(&columns, &ignored, &ignored, &ignored, &ignored)
	})
	return columns, err
}

// namesShard reports whether the DSN's database is KEYSPACE:SHARD.
func (s *session) namesShard() bool { return strings.ContainsAny(string(s.database), ":/") }

// namesKeyRange reports whether the DSN's database is KEYSPACE[RANGE], whose statements go to several shards.
func (s *session) namesKeyRange() bool { return strings.Contains(string(s.database), "[") }

// qualifyIn leaves the keyspace out for a shard, whose MySQL doesn't know that name.
func (s *Store) qualifyIn(pool *session, name string) string {
	if pool.namesShard() {
		return name
	}
	return s.qualify(name)
}

var errAutocommit = errkind.New(idem.ErrInvalidOption, "the dialect Vitess needs autocommit, so remove autocommit=0 from the DSN")
