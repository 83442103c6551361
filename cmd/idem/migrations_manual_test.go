package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// The test runs each file as goose does: in one transaction with a row in the tool's own table.
func TestTheManualsMigrationsCreateTheTablesInAnotherSchema(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/operations.md")
	require.NoError(t, err)
	commands := regexp.MustCompile(`idem (schema .+) >`).FindAllStringSubmatch(string(page), -1)
	require.Len(t, commands, 2)
	around := regexp.MustCompile("(CREATE SCHEMA[^`]+)-- .*([^`]+)").FindStringSubmatch(string(page))
	require.NotNil(t, around)
	for _, command := range commands {
		url := testkit.PostgresDatabase(t)
		conn, err := pgx.Connect(t.Context(), url)
		require.NoError(t, err)
		script := around[1] + shell{}.run(t, 0, strings.Fields(command[1])...).stdout + around[2]
		_, err = conn.Exec(t.Context(), "BEGIN; CREATE TABLE versions (n int);"+script+"INSERT INTO versions VALUES (7); COMMIT")
		require.NoError(t, err)
		require.NoError(t, conn.Close(t.Context()))
		requireFindings(t, shell{args: []string{"--store", url, "--schema", "idem"}})
	}
}
