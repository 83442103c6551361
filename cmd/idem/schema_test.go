package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

func TestMigrate(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		require.Equal(t, []string{"claims"}, field(d.json(t, 0, "migrate", "claims"), "part"))
		handled(t, d.store, messageClaim("m"))
		_, err := d.store.OutboxNames(t.Context())
		require.Error(t, err)

		require.Equal(t, []string{"claims", "outbox"}, field(d.json(t, 0, "migrate"), "part"))
		require.Equal(t, "handled", stateOf(t, d.store, messageClaim("m")))
		requireStats(t, d.enqueue(t, "events", events(1)...), 1, 0)
	})
}

func TestTheSchemaMakesAHealthyStore(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		script := shell{}.run(t, 0, "schema", "--dialect", d.kind).stdout
		require.Equal(t, "-- +goose Up\n"+script, shell{env: d.env}.run(t, 0, "schema", "--format", "goose").stdout)

		d.db.SetMaxOpenConns(1)
		if use := map[string]string{"postgres": "SET search_path = ", "mysql": "USE "}[d.kind]; use != "" {
			d.exec(t, use+d.schema)
		}
		for statement := range strings.SplitSeq(strings.TrimSuffix(script, ";\n"), ";\n") {
			d.exec(t, statement)
		}
		requireFindings(t, d.shell)
	})
}

func TestAMistypedFileIsNotCreated(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "typo.db")
	sh := shell{args: []string{"--store", "sqlite://" + file}}
	for _, args := range [][]string{{"migrate"}, {"doctor"}, {"outbox", "stats"}, {"claims", "unfinished"}} {
		require.Contains(t, sh.run(t, exitFailed, args...).stderr, file)
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, entries)

	sh.run(t, 0, "migrate", "--create")
	sh.run(t, 0, "doctor")
}

func TestAMistypedSchemaIsNotCreated(t *testing.T) {
	t.Parallel()
	for _, open := range []func(*testing.T) *database{newPostgres, newMySQL} {
		d, typo := open(t), testkit.Name()
		sh := shell{env: d.env, args: []string{"--schema", typo}}
		for _, args := range [][]string{{"migrate"}, {"outbox", "stats"}, ofBilling("show", "m")} {
			require.Contains(t, sh.run(t, exitFailed, args...).stderr, typo)
		}
		require.Contains(t, sh.run(t, exitUnhealthy, "doctor").stdout, typo)
		d.exec(t, "CREATE SCHEMA "+typo) // fails if it exists
		d.exec(t, "DROP SCHEMA "+typo)
	}
}
