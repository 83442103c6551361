package testkit

import (
	"cmp"
	"context"
	"database/sql"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Server is a server that all tests share.
type Server struct{ name, variable, fallback string }

// The servers that scripts/services starts.
var (
	Postgres = Server{"PostgreSQL", "IDEM_POSTGRES_DSN", "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable"}
	MySQL    = Server{"MySQL", "IDEM_MYSQL_DSN", "root@tcp(127.0.0.1:3306)/test"}
	Redis    = Server{"Redis", "IDEM_REDIS_URL", "redis://127.0.0.1:6379/0"}
	RabbitMQ = Server{"RabbitMQ", "IDEM_AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/"}
	NATS     = Server{"NATS", "IDEM_NATS_URL", "nats://127.0.0.1:4222"}
)

// URL returns the value of the server's variable, or else its default address.
func (s Server) URL() string { return cmp.Or(os.Getenv(s.variable), s.fallback) }

// Require ends the test if err, the result of connecting to the server, isn't nil.
func (s Server) Require(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		Missing(t, s.name, err, "run scripts/services up, or set "+s.variable)
	}
}

// Program returns the path of a server's program, for a test that runs it.
func Program(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		if path, _ = exec.LookPath("/usr/sbin/" + name); path == "" {
			Missing(t, name, err, "run scripts/services up")
		}
	}
	return path
}

// Missing skips the test. In CI, where every server must be there, it fails.
func Missing(t testing.TB, name string, err error, advice string) {
	t.Helper()
	end := t.Skipf
	if os.Getenv("CI") == "true" {
		end = t.Fatalf
	}
	end("%s MISSING: %v; %s", name, err, advice)
}

// PostgresSchema creates a schema that is dropped when the test ends. It returns its name, and a DSN
// that has it as the search path. The test imports github.com/jackc/pgx/v5/stdlib.
func PostgresSchema(t testing.TB) (schema, dsn string) {
	t.Helper()
	schema, dsn = Name(), Postgres.URL()
	Postgres.create(t, "pgx", "CREATE SCHEMA "+schema, "DROP SCHEMA "+schema+" CASCADE")
	u, err := url.Parse(dsn)
	if err != nil || u.Scheme == "" {
		return schema, dsn + " search_path=" + schema
	}
	query := u.Query()
	query.Set("search_path", schema)
	u.RawQuery = query.Encode()
	return schema, u.String()
}

// PostgresDatabase is like PostgresSchema, but returns the URL of a whole database. That costs much
// more, and is for code that uses the schema public.
func PostgresDatabase(t testing.TB) string {
	t.Helper()
	u, err := url.Parse(Postgres.URL())
	if err != nil {
		t.Fatal(err)
	}
	u.Path = Name()
	Postgres.create(t, "pgx", "CREATE DATABASE "+u.Path+" TEMPLATE template0", "DROP DATABASE "+u.Path+" WITH (FORCE)")
	return u.String()
}

// MySQLDatabase creates a database that is dropped when the test ends. It returns its name and its
// DSN. The test imports github.com/go-sql-driver/mysql.
func MySQLDatabase(t testing.TB) (name, dsn string) {
	t.Helper()
	name, dsn = Name(), MySQL.URL()
	MySQL.create(t, "mysql", "CREATE DATABASE "+name, "DROP DATABASE "+name)
	slash := strings.LastIndex(dsn, "/") + 1
	_, params, _ := strings.Cut(dsn[slash:], "?")
	return name, strings.TrimSuffix(dsn[:slash]+name+"?"+params, "?")
}

// create runs one statement now, and the other when the test ends.
func (s Server) create(t testing.TB, driver, create, drop string) {
	t.Helper()
	db, err := sql.Open(driver, s.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	s.Require(t, db.PingContext(t.Context()))
	if _, err := db.ExecContext(t.Context(), create); err != nil {
		t.Fatalf("%s: %v", create, err)
	}
	t.Cleanup(func() {
		if _, err := db.ExecContext(context.Background(), drop); err != nil {
			t.Errorf("%s: %v", drop, err)
		}
	})
}
