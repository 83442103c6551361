package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemstore/sqlstore"
)

// part is a set of tables that a service may use without the other.
type part struct {
	name    string
	tables  string
	schema  func(sqlstore.Dialect) string
	migrate func(*sqlstore.Store, context.Context) error
}

var parts = []part{
	{"claims", "idem_claims", sqlstore.Dialect.Schema, (*sqlstore.Store).Migrate},
	{"outbox", "idem_outbox, idem_outbox_leases", sqlstore.Dialect.OutboxSchema, func(store *sqlstore.Store, ctx context.Context) error {
		return store.Outbox("any").Migrate(ctx) // all outboxes share their tables
	}},
}

// takePart lets a command have the name of a part as its argument.
func takePart(cmd *cobra.Command) {
	cmd.Use += " [claims | outbox]"
	cmd.ValidArgs = []string{"claims", "outbox"}
	cmd.Args = cobra.MatchAll(cobra.MaximumNArgs(1), cobra.OnlyValidArgs)
}

func selectParts(args []string) []part {
	return slices.DeleteFunc(slices.Clone(parts), func(p part) bool { return len(args) > 0 && p.name != args[0] })
}

// formatHeaders has the start of a migration file for each tool.
var formatHeaders = map[string]string{"sql": "", "atlas": "", "flyway": "", "goose": "-- +goose Up\n"}

func (a *app) schemaCommand() *cobra.Command {
	var dialect, format string
	cmd := &cobra.Command{
		Use:   "schema",
		Short: "Print the SQL that creates the tables",
		Long: `Print the SQL that creates the tables, for a migration tool. It doesn't connect.

The SQL changes nothing that exists, and names no schema. There is no down migration: without the
tables, handled messages would run again, and unpublished ones would be lost.`,
		Example: `  idem schema --dialect postgres --format goose > migrations/00007_idem.sql
  idem schema outbox --dialect mysql --format flyway > sql/V7__idem_outbox.sql
  idem schema claims --dialect sqlite --format atlas >> schema.sql`,
		RunE: a.action(func(_ context.Context, args []string) error { return a.printSchema(dialect, format, selectParts(args)) }),
	}
	takePart(cmd)
	cmd.Flags().StringVar(&dialect, "dialect", "", "postgres, mysql, vitess or sqlite (default: that of the store's URL)")
	cmd.Flags().StringVar(&format, "format", "sql", "sql, goose, atlas or flyway")
	cmd.Flags().StringVar(&a.store, "store", "", "the store's `URL`, or $"+storeVariable)
	completeFlag(cmd, "dialect", "postgres", "mysql", "vitess", "sqlite")
	completeFlag(cmd, "format", "sql", "goose", "atlas", "flyway")
	return cmd
}

func (a *app) printSchema(dialectName, format string, selected []part) error {
	header, ok := formatHeaders[format]
	if !ok {
		return exitErrorf(exitUsage, "--format is %q, but must be sql, goose, atlas or flyway", format)
	}
	if dialectName == "" {
		addr, err := a.storeAddress()
		if err != nil {
			return fmt.Errorf("--dialect is missing, and %w", err)
		}
		dialectName = addr.scheme
	}
	dialect, ok := dialects[dialectName]
	if !ok {
		return exitErrorf(exitUsage, "the dialect is %q, but must be postgres, mysql, vitess or sqlite", dialectName)
	}
	var scripts []string
	for _, p := range selected {
		scripts = append(scripts, strings.TrimSpace(p.schema(dialect))+"\n")
	}
	script := header + strings.Join(scripts, "\n")
	if a.json {
		return outputError(writeJSON(os.Stdout, map[string]string{"sql": script}))
	}
	_, err := fmt.Print(script)
	return outputError(err)
}

func (a *app) migrateCommand() *cobra.Command {
	var create bool
	cmd := &cobra.Command{
		Use:   "migrate",
		Short: "Create the tables that are missing",
		Long: `Create the tables that are missing. It alters no table that exists, and fails if one is unfit.
It may run any number of times, also while the services do.`,
		Example: `  idem migrate
  idem migrate claims --store sqlite:shop.db --create`,
		RunE: a.action(func(ctx context.Context, args []string) error { return a.migrate(ctx, selectParts(args), create) }),
	}
	takePart(cmd)
	a.addStoreFlags(cmd)
	cmd.Flags().BoolVar(&create, "create", false, "also create the SQLite file, or the PostgreSQL schema of --schema")
	return cmd
}

func (a *app) migrate(ctx context.Context, selected []part, create bool) error {
	addr, err := a.storeAddress()
	if err != nil {
		return err
	}
	db, err := connectSQL(ctx, addr, create)
	if addr.scheme == "sqlite" && errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w; --create creates it", err)
	}
	if err != nil {
		return err
	}
	defer db.Close()
	if a.schema != "" && !addr.isMySQL() && !create {
		if err := checkPostgresSchema(ctx, db, a.schema); err != nil {
			return err
		}
	}
	store := a.newSQLStore(db, addr)
	_, err = a.list(func(print func(row) error) error {
		for _, p := range selected {
			if err := p.migrate(store, ctx); err != nil {
				return err
			}
			if err := print(migratedRow{p.name, p.tables, "ready"}); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}

// checkPostgresSchema keeps Migrate from creating a schema whose name is mistyped.
func checkPostgresSchema(ctx context.Context, db *sql.DB, name string) error {
	var exists bool
	err := db.QueryRowContext(ctx, "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)", name).Scan(&exists)
	if err == nil && !exists {
		return fmt.Errorf("the database has no schema %q; --create creates it", name)
	}
	return err
}

type migratedRow struct {
	Part   string `json:"part"`
	Tables string `json:"-"`
	State  string `json:"state"`
}

func (r migratedRow) columns() []column {
	return []column{{"PART", r.Part}, {"STATE", r.State}, {"TABLES", r.Tables}}
}
