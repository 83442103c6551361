package outbox

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestTheManualsPartitioningKeepsEveryClaim(t *testing.T) {
	t.Parallel()
	psql := testkit.Program(t, "psql")
	page, err := os.ReadFile("../../docs/operations.md")
	require.NoError(t, err)
	_, script, _ := strings.Cut(string(page), "To partition")
	_, script, _ = strings.Cut(script, "```sql\n")
	script, _, _ = strings.Cut(script, "```")

	databaseURL, pool := newBillingDatabase(t)
	require.NoError(t, pgstore.New(pool).Migrate(t.Context()))
	run := func(sql string) string {
		// With this setting, a transaction goes on after a statement has failed.
		cmd := exec.CommandContext(t.Context(), psql, "-Xq", "-v", "ON_ERROR_ROLLBACK=on", databaseURL)
		cmd.Stdin = strings.NewReader(sql)
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return string(output)
	}
	require.Empty(t, run(`INSERT INTO idem_claims (id, token, fingerprint, done, expires_at)
		SELECT int4send(n), '', '', true, now() + interval '1 day' FROM generate_series(1, 100) n`))

	require.Empty(t, run("ALTER TABLE idem_claims ADD CONSTRAINT no_insert CHECK (false) NOT VALID"))
	require.Contains(t, run(script), "no_insert")
	require.Equal(t, 100, count(t, pool, "SELECT count(*) FROM idem_claims"), "after a failed INSERT")

	require.Empty(t, run("ALTER TABLE idem_claims DROP CONSTRAINT no_insert"))
	require.Empty(t, run(script))
	require.Equal(t, 100, count(t, pool, "SELECT count(*) FROM idem_claims"))
	require.Equal(t, 16, count(t, pool, "SELECT count(*) FROM pg_partition_tree('idem_claims') WHERE isleaf"))
}
