package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

func (a *app) doctorCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check a store without changing its data",
		Long: `Check a store without changing its data, and say what to do about each finding.

It checks tables, indexes, permissions, a read-only node, settings that lose data, and outboxes
without a relay or with stuck messages. The permissions and settings are those of the URL's user, so
connect as the service does. Some checks run only once the tables and permissions are in order. On
PostgreSQL, the outbox's sequence is checked only for a user who may read it, such as its owner.

It warns of commits that don't wait for the disk: synchronous_commit and fsync on PostgreSQL, and
innodb_flush_log_at_trx_commit and sync_binlog on MySQL. It doesn't check that on SQLite or Vitess.
It also warns of PostgreSQL's plan_cache_mode=force_generic_plan, which slows the relay.
It can't see a setting that the service makes in its own code.

An error gives the exit code 4, and warnings alone give 0. Missing tables of one part are only a
warning if the other part has its tables, unless the part is named.`,
		Example: "  idem doctor\n  idem doctor outbox --schema billing --json",
		RunE: a.action(func(ctx context.Context, args []string) error {
			return a.withStore(ctx, subject{}, func(store claimStore) error {
				results, err := diagnose(ctx, store, args)
				if err != nil {
					return err
				}
				return a.printResults(results)
			})
		}),
	}
	takePart(cmd)
	a.addStoreFlags(cmd)
	return cmd
}

// result is a finding, or says that a part has none.
type result struct {
	Part     string                `json:"part"`
	Severity string                `json:"severity"`
	Kind     idemstore.FindingKind `json:"kind,omitempty"`
	Problem  string                `json:"problem,omitempty"`
	Fix      string                `json:"fix,omitempty"`
}

const (
	severityOK      = "ok"
	severityWarning = "warning"
	severityError   = "error"
)

func diagnose(ctx context.Context, store claimStore, args []string) (results []result, _ error) {
	checks := map[string]func(context.Context) ([]idemstore.Finding, error){"claims": store.Diagnose}
	if sqlStore, ok := store.(*sqlstore.Store); ok {
		checks["outbox"] = sqlStore.DiagnoseOutboxes
	}
	selected := slices.DeleteFunc(selectParts(args), func(p part) bool { return checks[p.name] == nil })
	if len(selected) == 0 {
		return nil, exitErrorf(exitUsage, "the store is Redis, which has no outbox")
	}
	for _, p := range selected {
		findings, err := checks[p.name](ctx)
		if err != nil {
			return nil, err
		}
		results = append(results, resultsOf(p.name, findings)...)
	}
	if len(selected) > 1 {
		excuseUnusedPart(results)
	}
	return results, nil
}

func resultsOf(part string, findings []idemstore.Finding) (results []result) {
	if len(findings) == 0 {
		return []result{{Part: part, Severity: severityOK}}
	}
	for _, f := range findings {
		r := result{Part: part, Severity: severityError, Kind: f.Kind, Problem: f.Problem, Fix: f.Fix}
		if f.Warning {
			r.Severity = severityWarning
		}
		results = append(results, r)
	}
	return results
}

// excuseUnusedPart allows for a service that has claims but no outbox, or the reverse.
func excuseUnusedPart(results []result) {
	var missing []*result
	for i, r := range results {
		if r.Kind == idemstore.FindingNoTable {
			missing = append(missing, &results[i])
		}
	}
	if len(missing) == 1 {
		missing[0].Severity = severityWarning
		missing[0].Fix = "nothing, if no service uses it; else " + missing[0].Fix
	}
}

func (a *app) printResults(results []result) error {
	var faults int
	var printErr error
	for _, r := range results {
		if r.Severity == severityError {
			faults++
		}
		if printErr == nil {
			printErr = outputError(a.printResult(r))
		}
	}
	if faults > 0 {
		return errors.Join(exitErrorf(exitUnhealthy, "the store has %s", counted(faults, "error")), printErr)
	}
	return printErr
}

// printResult doesn't print a table, in which sentences would be hard to read.
func (a *app) printResult(r result) (err error) {
	switch {
	case a.json:
		err = writeJSON(os.Stdout, r)
	case r.Severity == severityOK:
		_, err = fmt.Printf("%s: ok\n", r.Part)
	default:
		_, err = fmt.Printf("%s: %s: %s\n  fix: %s\n", r.Part, r.Severity, escape(r.Problem), escape(r.Fix))
	}
	return err
}
