package testkit

import (
	"database/sql"
	"os"
	"testing"
)

// VitessDSN returns a DSN for a keyspace of scripts/servers, or for one of its shards. The
// keyspaces one, two and four have that many shards. numbers has two, with the vindex hash.
// The outbox of four has no sequence, as in programs that have followed the manual of 73c7783.
func VitessDSN(t testing.TB, keyspace string) string {
	Slow(t)
	address := os.Getenv("IDEM_VITESS_ADDRESS")
	if address == "" {
		t.Skip("runs with: make test-vitess")
	}
	return "root@tcp(" + address + ")/" + keyspace + "?transaction_mode=%27single%27"
}

// VitessKeyspace is [VitessDSN] for a keyspace without the tables of earlier tests, which must have ended.
// The driver "mysql" must be registered.
func VitessKeyspace(t testing.TB, keyspace string) string {
	dsn := VitessDSN(t, keyspace)
	db, err := sql.Open("mysql", dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, table := range []string{"idem_claims", "idem_outbox", "idem_outbox_leases", "accounts", "entries", "payments", "parts"} {
		if _, err := db.ExecContext(t.Context(), "DROP TABLE IF EXISTS "+table); err != nil {
			t.Fatal(err)
		}
	}
	return dsn
}
