package sqltest

import (
	"context"
	"strings"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// checkSweep: deletion skips an expired claim that a transaction has taken over, and starts by
// itself.
func (s *Subject) checkSweep(t *testing.T) {
	_, err := s.batch(t.Context(), numbered(0, 5), nil)
	wantError(t, err, nil)
	s.expireAll(t)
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
