package sqlstore_test

import (
	"database/sql"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestTheManualsScheduledDeleteRemovesOnlyExpiredClaims(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/operations.md")
	require.NoError(t, err)
	openEastOfUTC := func(t *testing.T) *sql.DB {
		return openMySQL(t, func(c *mysql.Config) { c.Params = map[string]string{"time_zone": "'+09:00'"} })
	}
	for _, d := range []database{{"MySQL", MySQL, openEastOfUTC}, {"SQLite", SQLite, openSQLite}} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			condition := regexp.MustCompile("`(expires_at [^`]+)` on " + d.name).FindStringSubmatch(string(page))
			require.NotNil(t, condition, "the page has no condition for this database")
			a := newApp(t, d)
			// Unlike Run, Complete doesn't start the store's own deletion.
			require.NoError(t, a.Complete(t.Context(), claimOf("live"), []byte("paid"), long))
			require.NoError(t, a.Complete(t.Context(), claimOf("expired"), nil, time.Millisecond))
			require.Equal(t, 2, a.count("idem_claims"))

			testkit.Eventually(t, "a claim is deleted", func() bool { // the conditions count whole seconds
				a.must("DELETE FROM idem_claims WHERE " + condition[1])
				return a.count("idem_claims") < 2
			})
			a.again("live", "paid")

			// The control deletes the live claim, so its work runs again.
			a.must("DELETE FROM idem_claims WHERE expires_at < CURRENT_TIMESTAMP")
			a.first("live", a.pay)
		})
	}
}
