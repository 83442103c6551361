package sqltest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/testkit"
)

const markIndex = "UPDATE pg_index SET indisvalid = %t WHERE indexrelid = 'idem_outbox_lanes'::regclass"

// inBackground gives call a deadline that is too late to end its waits.
func inBackground(t *testing.T, call func(context.Context) error) (returned <-chan error, cancel func()) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	return result, cancel
}

// processList is the table of the server's sessions. On MySQL 9, a query of the one in information_schema
// can fail while any session runs a statement with binary text. MariaDB has only that one.
const processList = "/*!80022 performance_schema.processlist */ /*M! information_schema.processlist */"

// awaitWaiting waits until a session is blocked, or none is. On PostgreSQL the blocker has locked payments.
func (s *Subject) awaitWaiting(t *testing.T, waiting bool) {
	blocked := "pg_locks WHERE NOT granted AND pg_blocking_pids(pid) && ARRAY(SELECT pid FROM pg_locks WHERE relation = 'payments'::regclass)"
	if s.Dialect == "MySQL" {
		blocked = processList + " WHERE db = DATABASE() AND state LIKE '%metadata lock' AND info NOT LIKE 'ALTER%'"
	}
	testkit.Eventually(t, fmt.Sprint("Migrate is waiting: ", waiting), func() bool { return s.Count(blocked) > 0 == waiting })
}

// checkMigrateBesideALongTransaction: a replica that has to create the index lets the others enqueue.
func (s *Subject) checkMigrateBesideALongTransaction(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("only on PostgreSQL do writers queue behind Migrate")
	}
	migrate := s.Maintenance["Outbox.Migrate"]
	wantError(t, migrate(t.Context()), nil)
	s.script(t, fmt.Sprintf(markIndex, false))
	want(t, "the error names REINDEX", strings.Contains(fmt.Sprint(migrate(t.Context())), "REINDEX"), true)

	s.script(t, "DROP INDEX idem_outbox_lanes")
	release := s.hold(t, "LOCK payments, idem_outbox IN ROW EXCLUSIVE MODE")
	migrated, _ := inBackground(t, migrate)
	s.awaitWaiting(t, true)
	wantError(t, s.run(t.Context(), "k", s.Enqueue), nil)
	if testkit.SlowTier {
		testkit.Eventually(t, "a pause that holds up the other replicas too", func() bool {
			return s.Count(`pg_stat_activity JOIN pg_locks USING (pid)
				WHERE datname = current_database() AND wait_event = 'PgSleep' AND locktype = 'advisory' AND granted`) > 0
		})
	}
	release()
	wantError(t, testkit.Receive(t, "Migrate", migrated), nil)
}

// checkMigrateLeavesAnIndexAlone: a replica that finds the index after its wait for the others doesn't lock the table.
func (s *Subject) checkMigrateLeavesAnIndexAlone(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("only PostgreSQL builds indexes concurrently")
	}
	migrate := s.Maintenance["Outbox.Migrate"]
	wantError(t, migrate(t.Context()), nil)
	s.script(t, "DROP TABLE idem_outbox_leases") // so that Migrate has something to create
	release := s.hold(t, "LOCK payments, idem_outbox IN SHARE UPDATE EXCLUSIVE MODE")
	migrated, _ := inBackground(t, migrate)
	wantError(t, testkit.Receive(t, "Migrate", migrated), nil)
	release()
}

// checkMigrateBesideAnIndexBuild: three replicas wait in Migrate while an operator builds the index.
func (s *Subject) checkMigrateBesideAnIndexBuild(t *testing.T) {
	testkit.Slow(t)
	if s.Dialect != "PostgreSQL" {
		t.Skip("only PostgreSQL builds indexes concurrently")
	}
	migrate := s.Maintenance["Outbox.Migrate"]
	wantError(t, migrate(t.Context()), nil)
	s.script(t, "DROP INDEX idem_outbox_lanes")
	release := s.hold(t, "LOCK payments, idem_outbox IN ROW EXCLUSIVE MODE")
	var results []<-chan error
	for range 3 {
		migrated, _ := inBackground(t, migrate)
		results = append(results, migrated)
	}
	s.awaitWaiting(t, true)
	built, _ := inBackground(t, func(ctx context.Context) error {
		return s.Exec(ctx, "CREATE INDEX CONCURRENTLY idem_outbox_lanes ON idem_outbox (outbox, state, lane, seq) WHERE state <> ''")
	})
	testkit.Eventually(t, "the build begins", func() bool { return s.Count("pg_index WHERE indexrelid = to_regclass('idem_outbox_lanes')") > 0 })
	release()
	for _, result := range append(results, built) {
		wantError(t, testkit.Receive(t, "Migrate or the build", result), nil)
	}
}

// checkMigrateNamesTheLock: each migration pauses between its waits, and a canceled one says what it waited for.
func (s *Subject) checkMigrateNamesTheLock(t *testing.T) {
	testkit.Slow(t)
	outbox := s.Maintenance["Outbox.Migrate"]
	wantError(t, outbox(t.Context()), nil)
	check := func(migrate func(context.Context) error, release func()) {
		migrated, cancel := inBackground(t, migrate)
		for _, waiting := range []bool{true, false, true} {
			s.awaitWaiting(t, waiting)
		}
		cancel()
		wantError(t, testkit.Receive(t, "Migrate", migrated), sqlcommon.ErrLocked)
		release()
		wantError(t, migrate(t.Context()), nil)
	}
	switch s.Dialect {
	case "PostgreSQL":
		check(outbox, s.hold(t, "LOCK payments, idem_outbox"))
		s.script(t, fmt.Sprintf(markIndex, false)) // as while it is built concurrently
		check(outbox, s.hold(t, "LOCK payments, idem_outbox IN SHARE UPDATE EXCLUSIVE MODE; "+fmt.Sprintf(markIndex, true)))
		s.script(t, "DROP TABLE idem_claims")
		check(s.Migrate, s.hold(t, "LOCK payments;"+sqlcommon.PostgresSchema))
	case "MySQL":
		release := s.hold(t, "DELETE FROM idem_outbox")
		altered, _ := inBackground(t, func(ctx context.Context) error { return s.Exec(ctx, "ALTER TABLE idem_outbox ADD note int") })
		testkit.Eventually(t, "ALTER waits", func() bool {
			return s.Count(processList+" WHERE db = DATABASE() AND state LIKE '%metadata lock'") > 0
		})
		check(outbox, release)
		wantError(t, <-altered, nil)
	}
}
