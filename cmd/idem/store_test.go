package main

import (
	"database/sql"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

func TestRowSecurityGivesOneWarning(t *testing.T) {
	t.Parallel()
	d, user := newPostgres(t).migrated(t), testkit.Name()
	begun(t, d.store, messageClaim("m"))
	park(t, d.enqueue(t, "events", idemoutbox.Message{ID: "m", Topic: "receipts"}), "too large", 1)
	d.exec(t, "CREATE USER "+user+" PASSWORD 'secret' IN ROLE pg_read_all_data")
	defer d.exec(t, "DROP USER "+user)
	reader := d.withURL(t, func(u *url.URL) { u.User = url.UserPassword(user, "secret") })
	onPath := shell{env: []string{reader.env[0] + "&search_path=" + d.schema}}
	secure := func(table string) { d.exec(t, "ALTER TABLE "+d.table(table)+" ENABLE ROW LEVEL SECURITY") }
	warns := func(tables string, sh shell, code int, args ...string) {
		t.Helper()
		out := sh.run(t, code, append(args, "--json")...)
		require.Equal(t, 1, strings.Count(out.stderr, "row security may hide rows of "+tables+" from"), out.stderr)
		require.Empty(t, out.stdout)
	}

	require.Empty(t, reader.run(t, 0, ofBilling("show", "m")...).stderr)
	secure("idem_claims")
	warns("idem_claims", reader, exitNotFound, ofBilling("show", "m", "n")...)
	warns("idem_claims", reader, exitNotFound, ofBilling("forget", "m", "--yes")...)
	warns("idem_claims", onPath, 0, "claims", "unfinished")
	require.Empty(t, reader.run(t, 0, "outbox", "parked", "events").stderr)

	secure("idem_outbox")
	secure("idem_outbox_leases")
	warns("idem_outbox and idem_outbox_leases", reader, 0, "outbox", "stats")
	warns("idem_outbox and idem_outbox_leases", onPath, exitNotFound, "outbox", "parked", "events")

	require.Empty(t, d.run(t, 0, ofBilling("show", "m")...).stderr, "the owner is exempt")
	require.Empty(t, d.run(t, 0, "outbox", "parked", "events").stderr)
}

func TestAFailedCheckOfRowSecurityGivesAWarning(t *testing.T) {
	t.Parallel()
	storeURL, user := testkit.PostgresDatabase(t), testkit.Name()
	db, err := sql.Open("pgx", storeURL)
	require.NoError(t, err)
	d := newDatabase(t, "postgres", storeURL, "", db).migrated(t)
	begun(t, d.store, messageClaim("m"))
	d.exec(t, "REVOKE EXECUTE ON FUNCTION row_security_active(oid) FROM PUBLIC")
	d.exec(t, "CREATE USER "+user+" PASSWORD 'secret' IN ROLE pg_read_all_data")
	defer d.exec(t, "DROP USER "+user)

	out := d.withURL(t, func(u *url.URL) { u.User = url.UserPassword(user, "secret") }).run(t, 0, ofBilling("show", "m")...)
	require.Regexp(t, "can't tell whether row security hides rows.*permission denied", out.stderr)
	require.Contains(t, out.stdout, "unfinished")
}

func TestAColonInADatabaseOfMySQLIsNoShard(t *testing.T) {
	t.Parallel()
	other := newMySQL(t).migrated(t)
	name := other.schema + ":-40"
	other.exec(t, "CREATE DATABASE `"+name+"`")
	defer other.exec(t, "DROP DATABASE `"+name+"`")
	begun(t, other.store, messageClaim("m"))

	sh := other.withURL(t, func(u *url.URL) { u.Path = name })
	sh.run(t, 0, "migrate")
	sh.run(t, exitNotFound, ofBilling("show", "m")...)
}
