package sqlstore

import (
	"context"
	"fmt"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

func (s *Store) citusFault(ctx context.Context, table string) (sqlcommon.CitusFault, error) {
	if s.dialect.name != PostgreSQL.name {
		return "", nil
	}
	return sqlcommon.Call(ctx, s.timeout, func(ctx context.Context) (fault sqlcommon.CitusFault, err error) {
		err = scanRow(ctx, s.db, sqlcommon.PostgresCitusFault, []any{s.schema, table}, &fault)
		return fault.Of(table), err
	})
}

// warnOfCitus ends a Migrate that has found or created the table.
func (s *Store) warnOfCitus(ctx context.Context, table string) {
	fault, err := s.citusFault(ctx, table)
	sqlcommon.WarnOfCitus(ctx, s.logger, "sqlstore", s.qualify(table), fault, err)
}

// diagnoseCitus reports whether Citus manages the claims. The leases need no trigger, since they are
// never written together with the work.
func (s *Store) diagnoseCitus(ctx context.Context, table string, found *findings) (managed bool) {
	fault, err := s.citusFault(ctx, table)
	problem, fix := fault.Explain()
	problem = s.qualify(table) + ": " + problem
	switch {
	case err != nil:
		found.addUnchecked(s.qualify(table), err)
	case fault == sqlcommon.CitusManaged:
		found.add(idemstore.Finding{Kind: idemstore.FindingSchema, Problem: problem, Fix: fix})
		return true
	case fault == sqlcommon.CitusOnePhase && table != leasesTable.name:
		found.add(idemstore.Finding{Kind: idemstore.FindingSetting, Warning: true, Problem: problem, Fix: fix})
	}
	return false
}

// twoPhaseFinding is for the failure of the manual's trigger.
func twoPhaseFinding(table string, err error) idemstore.Finding {
	finding := idemstore.Finding{
		Kind: idemstore.FindingSchema, Problem: fmt.Sprintf("%s: the trigger for Citus fails: %v", table, err),
		Fix: "check that the table idem_two_phase exists, and GRANT DELETE on it to this user",
	}
	if isDenied(err) {
		finding.Kind = idemstore.FindingPermission
	}
	return finding
}
