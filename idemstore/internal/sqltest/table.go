package sqltest

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// addExpired adds the claims of messages behind the store's back, so that no deletion has run yet.
func (s *Subject) addExpired(t *testing.T, ids []idem.Identity) {
	row := map[string]string{"PostgreSQL": `'\x%x', '', '', true, NULL, '2000-01-01'`, "MySQL": `x'%x', '', '', true, NULL, '2000-01-01'`}
	for _, id := range ids {
		claim := idemstore.MessageID("billing", id)
		s.script(t, fmt.Sprintf("INSERT INTO idem_claims VALUES ("+cmp.Or(row[s.Dialect], `x'%x', x'', x'', true, NULL, 0`)+")", claim[:]))
	}
}

// checkSweep: deletion skips an expired claim that a transaction has taken over, comes back for it,
// and starts by itself.
func (s *Subject) checkSweep(t *testing.T) {
	s.addExpired(t, numbered(0, 5))
	if s.Dialect != "SQLite" { // which has one writer
		wantError(t, s.run(t.Context(), "", func(ctx context.Context) error {
			_, err := s.First(ctx, idem.ID("2"))
			wantError(t, err, nil)
			_, err = s.Sweep(t.Context())
			wantError(t, err, nil)
			testkit.Eventually(t, "the others are deleted", func() bool { return s.Count("idem_claims") <= 1 })
			return errWork
		}), errWork)
	}
	testkit.Eventually(t, "new claims start a deletion", func() bool {
		_, err := s.batch(t.Context(), numbered(100, 100), nil)
		wantError(t, err, nil)
		return s.Count("idem_claims") == 100
	})
}

func (s *Subject) partition(t *testing.T) {
	switch s.Dialect {
	case "PostgreSQL":
		s.script(t, "ALTER TABLE idem_claims RENAME TO plain",
			"CREATE TABLE idem_claims (LIKE plain INCLUDING ALL) PARTITION BY HASH (id)",
			"CREATE TABLE even PARTITION OF idem_claims FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
			"CREATE TABLE odd PARTITION OF idem_claims FOR VALUES WITH (MODULUS 2, REMAINDER 1)")
	case "MySQL":
		s.script(t, "ALTER TABLE idem_claims PARTITION BY KEY (id) PARTITIONS 2")
	}
}

// checkSweepOfPartitions has live claims at the ctids of the expired ones, in other partitions.
func (s *Subject) checkSweepOfPartitions(t *testing.T) {
	s.partition(t)
	s.addExpired(t, numbered(0, 1))
	for i := range 8 {
		wantError(t, s.run(t.Context(), fmt.Sprint(i), s.pay), nil)
	}
	s.awaitSweep(t, 8)
}

func (s *Subject) checkSweepOfAView(t *testing.T) {
	s.addExpired(t, numbered(0, 3))
	if s.Dialect != "SQLite" { // whose views are read-only
		s.script(t, "ALTER TABLE idem_claims RENAME TO plain", "CREATE VIEW idem_claims AS SELECT * FROM plain")
	}
	s.awaitSweep(t, 0)
}

// awaitSweep allows for a deletion in the background, which may have locked the rows.
func (s *Subject) awaitSweep(t *testing.T, left int) {
	_, err := s.Sweep(t.Context())
	wantError(t, err, nil)
	testkit.Eventually(t, "the expired claims are gone", func() bool { return s.Count("idem_claims") <= left })
	want(t, "live claims", s.Count("idem_claims"), left)
}

// checkClaimIsWrittenOnce: work without a result doesn't update its claim.
func (s *Subject) checkClaimIsWrittenOnce(t *testing.T) {
	trigger := map[string][]string{
		"PostgreSQL": {
			"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''updated''; END'",
			"CREATE TRIGGER refuse BEFORE UPDATE ON idem_claims FOR EACH ROW EXECUTE FUNCTION refuse()",
		},
		"MySQL":  {"CREATE TRIGGER refuse BEFORE UPDATE ON idem_claims FOR EACH ROW SIGNAL SQLSTATE '45000'"},
		"SQLite": {"CREATE TRIGGER refuse BEFORE UPDATE ON idem_claims BEGIN SELECT RAISE(ABORT, 'updated'); END"},
	}
	s.script(t, trigger[s.Dialect]...)
	wantError(t, s.run(t.Context(), "kept", s.pay), nil)
	if s.run(t.Context(), "gone", func(ctx context.Context) error { return s.Exec(ctx, "DELETE FROM idem_claims") }) == nil {
		t.Fatal("work was committed without its claim")
	}
	want(t, "claims", s.Count("idem_claims"), 1)
}

// checkWrongTable: Migrate refuses a table that can't hold claims, and warns of lesser differences.
func (s *Subject) checkWrongTable(t *testing.T) {
	wantFault := func(fault string) {
		t.Helper()
		if err := s.Migrate(t.Context()); err == nil || !strings.Contains(err.Error(), fault) {
			t.Fatalf("the error is %v, want %q", err, fault)
		}
	}
	s.script(t, "ALTER TABLE idem_claims ADD COLUMN a int", "ALTER TABLE idem_claims ADD COLUMN b int NOT NULL DEFAULT 0")
	wantError(t, s.Migrate(t.Context()), nil)
	want(t, "warnings", len(s.Log.Lines("differs")), 0)

	dropIndex := "DROP INDEX idem_claims_expires_at"
	if s.Dialect == "MySQL" {
		dropIndex += " ON idem_claims"
	}
	s.script(t, dropIndex)
	wantError(t, s.Migrate(t.Context()), nil)
	want(t, "warnings", len(s.Log.Lines("the index on expires_at is missing")), 1)

	s.script(t, "ALTER TABLE idem_claims DROP COLUMN fingerprint")
	wantFault("the column fingerprint is missing")
	if err := s.run(t.Context(), "k", s.pay); err == nil || strings.Contains(err.Error(), "no table") {
		t.Fatalf("the error is %v, want one about the column", err)
	}

	s.script(t, "DROP TABLE idem_claims", "CREATE TABLE idem_claims (id int, result int NOT NULL, tenant int NOT NULL, extra int NOT NULL, PRIMARY KEY (id, tenant))")
	wantFault("id is not the primary key")
	want(t, "warnings", len(s.Log.Lines("the column result has the type")), 1)
	wantFault("result doesn't allow NULL")
	wantFault("extra is NOT NULL and has no default")
}
