package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// requireFindings compares each finding as "part severity kind", and returns their texts.
func requireFindings(t *testing.T, sh shell, want ...string) string {
	t.Helper()
	code := 0
	if strings.Contains(strings.Join(want, ""), " error ") {
		code = exitUnhealthy
	}
	var got []string
	results := sh.json(t, code, "doctor")
	for _, r := range results {
		if r["severity"] != "ok" && r["kind"] != "copies" { // other tests have outboxes on the server too
			require.NotEmpty(t, r["fix"])
			got = append(got, fmt.Sprint(r["part"], " ", r["severity"], " ", r["kind"]))
		}
	}
	require.Equal(t, want, got, "%v", results)
	return fmt.Sprint(results)
}

func TestDoctorChecksTables(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		requireFindings(t, d.shell, "claims error no-table", "outbox error no-table")
		require.NoError(t, d.store.Migrate(t.Context()))
		requireFindings(t, d.shell, "outbox warning no-table")
		d.run(t, exitUnhealthy, "doctor", "outbox")

		d.migrated(t)
		for table, index := range map[string]string{"idem_claims": "idem_claims_expires_at", "idem_outbox": "idem_outbox_lanes"} {
			if d.kind == "mysql" {
				d.exec(t, "DROP INDEX "+index+" ON "+d.table(table))
			} else {
				d.exec(t, "DROP INDEX "+d.table(index))
			}
		}
		require.Regexp(t, "expires_at.*idem_outbox_lanes", requireFindings(t, d.shell, "claims warning schema", "outbox error schema"))

		d.exec(t, "ALTER TABLE "+d.table("idem_claims")+" DROP COLUMN fingerprint")
		require.Contains(t, d.run(t, exitUnhealthy, "doctor", "claims").stdout, "fingerprint")
	})
}

func TestDoctorChecksOutboxesAndChangesNothing(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		handled(t, d.migrated(t).store, messageClaim("m"))
		outbox := d.enqueue(t, "events", events(2)...)
		require.Contains(t, requireFindings(t, d.shell, "outbox error no-relay"), "never had a relay")
		park(t, outbox, "too large", 1)
		requireFindings(t, d.shell, "outbox warning parked")
		require.NoError(t, outbox.Release(t.Context(), "relay"))
		require.Contains(t, requireFindings(t, d.shell, "outbox error no-relay", "outbox warning parked"), "no relay for")

		requireStats(t, outbox, 2, 1)
		require.Equal(t, "handled", stateOf(t, d.store, messageClaim("m")))
	})
}

func TestDoctorChecksTheSetup(t *testing.T) {
	t.Parallel()
	const expired = "INSERT INTO $claims (id, token, fingerprint, done, expires_at) VALUES ('a', '', '', true, "
	for _, c := range []struct{ kind, change, finding, text string }{
		{"postgres", "ALTER TABLE $claims SET UNLOGGED", "claims warning schema", "UNLOGGED"},
		{"postgres", "ALTER TABLE $outbox ALTER seq SET CACHE 20", "outbox warning schema", "CACHE 20"},
		{"postgres", "ALTER TABLE $outbox ALTER seq DROP IDENTITY", "outbox error schema", "column seq"},
		{"postgres", "ALTER TABLE $outbox ADD tenant text NOT NULL, ADD fine text NOT NULL DEFAULT ''", "outbox error schema", "column tenant"},
		{"postgres", `ALTER TABLE $outbox ADD tenant text NOT NULL;
			CREATE FUNCTION $outbox() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.tenant = 1; RETURN NEW; END';
			CREATE TRIGGER fill BEFORE INSERT ON $outbox FOR EACH ROW EXECUTE FUNCTION $outbox()`, "outbox warning schema", "column tenant"},
		{"postgres", "ALTER TABLE $claims DROP CONSTRAINT idem_claims_pkey, ADD PRIMARY KEY (id) DEFERRABLE", "claims error schema", "idem_claims_pkey"},
		{"postgres", "ALTER TABLE $claims ADD CONSTRAINT second UNIQUE (id) DEFERRABLE, ADD UNIQUE (id, token) DEFERRABLE", "claims error schema", "key second"},
		{"postgres", "ALTER TABLE $outbox_leases ADD UNIQUE (outbox, token) DEFERRABLE", "outbox warning schema", "DEFERRABLE"},
		{"postgres", `ALTER TABLE $claims RENAME TO plain; CREATE TABLE $claims (LIKE $schema.plain INCLUDING ALL) PARTITION BY HASH (id);
			CREATE TABLE $schema.half PARTITION OF $claims FOR VALUES WITH (MODULUS 2, REMAINDER 0)`, "claims error schema", "only 50 %"},
		{"postgres", `INSERT INTO $outbox_leases VALUES ('events', 'hung', now() + interval '1 year');
			INSERT INTO $outbox (outbox, id, topic, msg_key, headers, size, lane, created_at) VALUES ('events', 'e', 't', '', '{}', 1, 1, now() - interval '9 h')`,
			"outbox warning failing", "has waited for 9h"},
		{"postgres", expired + "now() - interval '30 days 1 hour')", "claims warning expired", "30 d ago"},
		{"mysql", "ALTER TABLE $claims ENGINE = MyISAM", "claims warning schema", "MyISAM"},
		{"mysql", "ALTER TABLE $outbox MODIFY seq bigint NOT NULL", "outbox error schema", "seq"},
		{"mysql", "ALTER TABLE $outbox ADD tenant int NOT NULL, ADD fine int NOT NULL DEFAULT 0", "outbox error schema", "tenant"},
		{"mysql", expired + "UTC_TIMESTAMP() - INTERVAL 30 DAY)", "claims warning expired", "30 d ago"},
		{"sqlite", "ALTER TABLE $outbox ADD tenant TEXT NOT NULL", "outbox error schema", "column tenant"},
		{"sqlite", expired + "(unixepoch() - 30 * 86400) * 1000)", "claims warning expired", "30 d ago"},
	} {
		t.Run(c.kind+" "+c.text, func(t *testing.T) {
			d := databases[c.kind](t).migrated(t)
			d.exec(t, strings.NewReplacer("$schema", d.schema, "$claims", d.table("idem_claims"), "$outbox", d.table("idem_outbox")).Replace(c.change))
			if c.kind == "mysql" && !strings.Contains(d.variable(t, "version"), "MariaDB") { // only MariaDB refuses the probe
				c.finding = strings.Replace(c.finding, "error", "warning", 1)
			}
			require.Contains(t, requireFindings(t, d.shell, c.finding), c.text)
		})
	}
}

func TestDoctorFindsASequenceThatIsBehind(t *testing.T) {
	t.Parallel()
	d := newPostgres(t).migrated(t)
	_, err := d.enqueue(t, "events", events(3)...).Acquire(t.Context(), "relay", time.Hour)
	require.NoError(t, err)
	requireFindings(t, d.shell)
	restart := "ALTER TABLE " + d.table("idem_outbox") + " ALTER seq RESTART WITH "
	for _, next := range []string{"1", "3"} {
		d.exec(t, restart+next)
		require.Contains(t, requireFindings(t, d.shell, "outbox error schema"), "next value is "+next+", but the greatest seq is 3")
		_, mend, _ := strings.Cut(d.run(t, exitUnhealthy, "doctor", "outbox").stdout, "run: ")
		d.exec(t, mend)
		requireFindings(t, d.shell)
	}
	d.exec(t, restart+"4")
	requireFindings(t, d.shell)
}

func (d *database) variable(t *testing.T, name string) (value string) {
	require.NoError(t, d.db.QueryRowContext(t.Context(), "SELECT @@"+name).Scan(&value))
	return value
}

func TestDoctorFindsABinaryLogOfStatements(t *testing.T) {
	t.Parallel()
	d := newMySQL(t).migrated(t)
	var want []string
	if d.variable(t, "log_bin") == "1" { // the default of MySQL, but not of MariaDB
		want = []string{"claims warning setting"}
	}
	requireFindings(t, d.withParam(t, "binlog_format=STATEMENT"), want...)
}

func TestDoctorFindsCopiesOfTheOutboxUnlessTheSchemaIsNamed(t *testing.T) {
	t.Parallel()
	for _, open := range []func(*testing.T) *database{newPostgres, newMySQL} {
		d, _ := open(t).migrated(t), open(t).migrated(t)
		unnamed := shell{env: d.env}
		if d.kind == "postgres" {
			unnamed.env = d.withParam(t, "search_path="+d.schema).env
		}
		require.Equal(t, []string{"copies"}, field(unnamed.json(t, 0, "doctor", "outbox"), "kind"))
		require.Equal(t, "outbox: ok\n", unnamed.run(t, 0, "doctor", "outbox", "--schema", d.schema).stdout)
	}
}

func TestDoctorDoesNotWaitForAnotherDatabase(t *testing.T) {
	t.Parallel()
	d, other := newMySQL(t).migrated(t), newMySQL(t)
	if !strings.Contains(d.variable(t, "version"), "MariaDB") {
		t.Skip("only MariaDB opens tables to list them")
	}
	for _, table := range []string{"accounts", "orders"} { // the DROP locks the first, and waits for the second
		other.exec(t, "CREATE TABLE "+other.table(table)+" (id int)")
	}
	tx, err := other.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = tx.ExecContext(t.Context(), "DELETE FROM "+other.table("orders"))
	require.NoError(t, err)
	drop, dropped := "DROP DATABASE "+other.schema, make(chan error, 1)
	go func() {
		_, err := other.db.ExecContext(context.Background(), drop)
		dropped <- err
	}()
	defer func() {
		require.NoError(t, errors.Join(tx.Rollback(), <-dropped))
		other.exec(t, "CREATE DATABASE "+other.schema) // for the clean-up
	}()
	testkit.Eventually(t, "the DROP waits", func() (waits bool) {
		require.NoError(t, d.db.QueryRowContext(t.Context(),
			"SELECT COUNT(*) > 0 FROM information_schema.processlist WHERE info = ? AND state LIKE '%table metadata lock'", drop).Scan(&waits))
		return waits
	})
	requireFindings(t, d.shell)
}

func (d *database) withURL(t *testing.T, change func(*url.URL)) shell {
	changed := mustParseURL(t, d.url)
	change(changed)
	return shell{env: []string{"IDEM_STORE=" + changed.String()}, args: d.args}
}

func (d *database) withParam(t *testing.T, param string) shell {
	return d.withURL(t, func(u *url.URL) { u.RawQuery = strings.TrimPrefix(u.RawQuery+"&"+param, "&") })
}

// awkwardPassword needs percent-encoding in a URL.
const awkwardPassword = "s3/c?r#e%t @:+"

func TestDoctorChecksPermissions(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		user := testkit.Name()
		switch d.migrated(t).kind {
		case "postgres":
			d.exec(t, "CREATE USER "+user+" PASSWORD '"+awkwardPassword+"'; GRANT USAGE ON SCHEMA "+d.schema+" TO "+user)
			defer d.exec(t, "DROP OWNED BY "+user+"; DROP USER "+user)
		case "mysql":
			d.exec(t, "CREATE USER "+user+" IDENTIFIED BY '"+awkwardPassword+"'")
			defer d.exec(t, "DROP USER "+user)
		default:
			return // SQLite has no users
		}
		grant := func(privileges, table string) { d.exec(t, "GRANT "+privileges+" ON "+d.table(table)+" TO "+user) }
		grant("SELECT, INSERT, UPDATE", "idem_claims")
		grant("INSERT, UPDATE, DELETE", "idem_outbox")
		grant("SELECT, INSERT, UPDATE", "idem_outbox_leases")
		sh := d.withURL(t, func(u *url.URL) { u.User = url.UserPassword(user, awkwardPassword) })
		require.Regexp(t, "GRANT DELETE ON .*idem_claims.*GRANT SELECT ON .*idem_outbox",
			requireFindings(t, sh, "claims error permission", "outbox error permission"))

		grant("DELETE", "idem_claims")
		grant("SELECT", "idem_outbox")
		requireFindings(t, sh)

		databases[d.kind](t).migrated(t) // another service's, which is no copy for this user
		unnamed := shell{env: sh.env}
		if d.kind == "postgres" {
			unnamed.env = []string{sh.env[0] + "&search_path=" + d.schema}
		}
		require.Equal(t, "outbox: ok\n", unnamed.run(t, 0, "doctor", "outbox").stdout)

		if d.kind == "postgres" {
			d.exec(t, "ALTER TABLE "+d.table("idem_claims")+" ENABLE ROW LEVEL SECURITY")
			require.Contains(t, requireFindings(t, sh, "claims error permission"), "row security")
			requireFindings(t, d.shell) // the owner is exempt
			d.exec(t, "CREATE POLICY service ON "+d.table("idem_claims")+" TO "+user+" USING (true)")
			requireFindings(t, sh)
		}
	})
}

func TestDoctorFindsAReadOnlyConnection(t *testing.T) {
	t.Parallel()
	postgres, mysql := newPostgres(t).migrated(t), newMySQL(t).migrated(t)
	var variable, value string // its name depends on the server's version
	require.NoError(t, mysql.db.QueryRow("SHOW VARIABLES WHERE variable_name IN ('transaction_read_only', 'tx_read_only')").Scan(&variable, &value))
	for _, sh := range []shell{postgres.withParam(t, "default_transaction_read_only=on"), mysql.withParam(t, variable+"=1")} {
		requireFindings(t, sh, "claims error read-only", "outbox error read-only")
	}
}

func TestDoctorChecksRedis(t *testing.T) {
	t.Parallel()
	client := startRedis(t, "--appendonly", "yes")
	do := func(args ...any) { require.NoError(t, client.Do(t.Context(), args...).Err()) }
	as := func(user string) shell {
		return shell{env: []string{"IDEM_STORE=redis://" + user + client.Options().Addr}}
	}
	requireFindings(t, as(""))
	require.Contains(t, client.Info(t.Context(), "persistence").Val(), "rdb_changes_since_last_save:0\r")

	do("ACL", "SETUSER", "service", "on", ">secret", "~idem:*", "+set", "+get", "+pttl", "+eval", "+info", "+getrange")
	require.Regexp(t, `\+del.*\+scan`, requireFindings(t, as("service:secret@"), "claims error permission", "claims warning permission"))

	do("CONFIG", "SET", "maxmemory", "1gb")
	do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	do("CONFIG", "SET", "appendonly", "no")
	require.Regexp(t, "allkeys-lru.*appendonly", requireFindings(t, as(""), "claims error setting", "claims warning setting"))

	replica := startRedis(t, "--replicaof", "127.0.0.1", strings.TrimPrefix(client.Options().Addr, "127.0.0.1:"))
	requireFindings(t, shell{env: []string{"IDEM_STORE=redis://" + replica.Options().Addr}}, "claims error read-only", "claims warning setting")
}

func TestDoctorFindsForcedGenericPlans(t *testing.T) {
	t.Parallel()
	d := newPostgres(t).migrated(t)
	requireFindings(t, d.withParam(t, "plan_cache_mode=force_custom_plan"))
	forced := d.withParam(t, "plan_cache_mode=force_generic_plan")
	require.Contains(t, requireFindings(t, forced, "outbox warning setting"), "plan_cache_mode is force_generic_plan")
}
