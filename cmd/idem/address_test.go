package main

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]address{
		"sqlite:shop.db":        {scheme: "sqlite", path: "shop.db"},
		"sqlite:///a/b?#.db":    {scheme: "sqlite", path: "/a/b?#.db"},
		"amqp://u:p@s:s@h/%2F":  {scheme: "amqp", user: "u", password: "p@s:s", hosts: []string{"h"}, path: "/", params: url.Values{}},
		"host=h password='a b'": {scheme: "postgres", dsn: "host=h password='a b'"},
		"mysql://u:p@tcp(h)/db": {scheme: "mysql", dsn: "u:p@tcp(h)/db"},

		"mariadb://u:p@tcp(h)/db": {scheme: "mysql", dsn: "u:p@tcp(h)/db"},
		"MySQL://u:p@unix(/s)/db": {scheme: "mysql", dsn: "u:p@unix(/s)/db"},
		"Vitess://u@tcp(h)/db:-8": {scheme: "vitess", dsn: "u@tcp(h)/db:-8"},
		"u:p/@@([::1]:3306)/db":   {scheme: "mysql", dsn: "u:p/@@([::1]:3306)/db"},
		"vitess://u@(h:3306)/db":  {scheme: "vitess", dsn: "u@(h:3306)/db"},
		"MariaDB://u@h/db":        {scheme: "mysql", user: "u", hosts: []string{"h"}, path: "db", params: url.Values{}},
		"mariadb:p@tcp(h)/db":     {scheme: "mysql", dsn: "mariadb:p@tcp(h)/db"},
		"bob://p@tcp(h)/db":       {scheme: "mysql", dsn: "bob://p@tcp(h)/db"}, // the password begins with two slashes
		"mysql://u:@(@h/db?a=)/":  {scheme: "mysql", user: "u", password: "@(", hosts: []string{"h"}, path: "db", params: url.Values{"a": {")/"}}},

		"kafka://u:a%2F+@a:1,[::1]:2,[::2]?sasl=plain&x=a+%26": {
			scheme: "kafka", user: "u", password: "a/+", hosts: []string{"a:1", "[::1]:2", "[::2]"},
			params: url.Values{"sasl": {"plain"}, "x": {"a+&"}},
		},
	} {
		got, err := parseAddress(text)
		require.NoError(t, err, text)
		require.Equal(t, want, *got)
	}
	for _, text := range malformed {
		_, err := parseAddress(text)
		require.Error(t, err, text)
		require.NotContains(t, err.Error(), "hunter")
	}
}

func TestMongoDBIsRefusedWithoutItsPassword(t *testing.T) {
	t.Parallel()
	host := hangsUp(t)
	for _, store := range []string{
		"mongodb://u:hunter2@" + host + "/shop",
		"mongodb://u:hunter/2@" + host + "," + host + "/?replicaSet=one&readPreferenceTags=",
		"mongodb+srv://u:hunter2@" + host + "/shop",
	} {
		for _, command := range []string{"doctor", "migrate", "outbox stats"} {
			out := shell{}.run(t, exitUsage, append(strings.Fields(command), "--store", store)...)
			require.Regexp(t, "doesn't support MongoDB.*README.*idemstore/mongostore", out.stderr)
			require.NotContains(t, out.stderr, "hunter")
		}
	}
}

// There is no default host, a parameter needs a value, and a password with a slash isn't taken for a path.
var malformed = []string{
	"", "sqlite:", "postgres://", "postgres:///db", "redis://:hunter2@", "redis://a,,b", "redis://:6379", "redis://h:0", "redis://h:65536",
	"postgres://u:hunter2/db", "postgres://u:hunter/2@h/db", "postgres://u:hunter?2@h/db", "postgres://u:hunter%2@h/db",
	"postgres://h/db?password=a@hunter2", "postgres://h/db?password=a&hunter2", "postgres://h/%zz", "redis://h?tls=true&tls=false",
	"u:hunter2@/db", "dbname=db password=hunter2", "amqp://u:hunter2@[abc]", "redis://a,nats://hunter2@b", "nats://a?tls=true,nats://b?tls=false",
	"sqs://eu-west-1?endpoint=", "postgres://h/db?host=", "sqlite:shop.db?_pragma=busy_timeout(5000)",
	"postgres://u:hunter2@(h)/db", "u:hunter2@()/db",
}

// FuzzParseAddress checks that an accepted URL names its server, and that its password is hidden.
func FuzzParseAddress(f *testing.F) {
	for _, text := range append(malformed, "sqlite:x", "kafka://u:p%2F@a:1,[::1]/x?a=b&c=d", "redis://:\"\n@h", "nats://a,tls://u:p@b") {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		addr, err := parseAddress(text)
		if err != nil || addr.scheme == "sqlite" || addr.dsn != "" {
			return
		}
		require.True(t, len(addr.hosts) > 0 || addr.scheme == "unix" || addr.params.Has("host") || addr.params.Has("service"))
		for _, host := range addr.hostPorts("1") {
			name, port, err := net.SplitHostPort(host)
			require.NoError(t, err)
			require.False(t, name == "" || port == "" || strings.ContainsAny(name, "@/?#"), host)
		}
		if addr.password != "" {
			require.Regexp(t, `xxxxx@$`, passwordHider([]string{text}).Replace(text[:strings.LastIndex(text, "@")+1]))
		}
	})
}

// FuzzEncodedPassword checks that any user and password survive percent-encoding.
func FuzzEncodedPassword(f *testing.F) {
	f.Add("on:call", awkwardPassword)
	f.Fuzz(func(t *testing.T, user, password string) {
		addr, err := parseAddress("mysql://" + url.UserPassword(user, password).String() + "@h/db")
		require.NoError(t, err)
		require.Equal(t, []string{user, password, "h", "db"}, []string{addr.user, addr.password, addr.hosts[0], addr.path})
	})
}

func TestTheURLOfTheServiceWorks(t *testing.T) {
	t.Parallel()
	postgres, maria := newPostgres(t).migrated(t), newMySQL(t).migrated(t)
	pg, err := pgx.ParseConfig(postgres.url)
	require.NoError(t, err)
	my, err := mysql.ParseDSN(testkit.MySQL.URL())
	require.NoError(t, err)
	my.DBName = maria.schema
	socket := filepath.Join(t.TempDir(), "s")
	redisAddr := startRedis(t, "--unixsocket", socket).Options().Addr
	for _, store := range []string{
		fmt.Sprintf("host=%s port=%d user=%s password='%s' dbname=%s search_path=%s pool_max_conns=4",
			pg.Host, pg.Port, pg.User, pg.Password, pg.Database, postgres.schema),
		fmt.Sprintf("postgres://%s@/%s?host=%s&port=%d&search_path=%s&pool_max_conns=4&binary_parameters=yes\r",
			url.UserPassword(pg.User, pg.Password), pg.Database, pg.Host, pg.Port, postgres.schema),
		my.FormatDSN(), maria.url + "?tls=preferred&charset=utf8mb4,utf8 ",
		"mariadb://" + my.FormatDSN(), strings.Replace(my.FormatDSN(), "tcp(", "(", 1),
		"redis://" + redisAddr + "/1?dial_timeout=3s", "unix://" + socket + "?db=1",
	} {
		shell{}.run(t, 0, "claims", "unfinished", "--store", store)
	}
	for q, broker := range map[*queues]string{
		newRabbitMQ(t):  testkit.RabbitMQ.URL() + "?heartbeat=30&auth_mechanism=amqplain&auth_mechanism=plain",
		newJetStream(t): "nats://" + hangsUp(t) + ", " + testkit.NATS.URL(),
	} {
		brokerShell(broker).run(t, 0, q.list()...)
	}
}

func TestTheServersTextFormatsDontMatter(t *testing.T) {
	t.Parallel()
	d := newPostgres(t).migrated(t)
	begun(t, d.store, messageClaim("m"))
	park(t, d.enqueue(t, "events", idemoutbox.Message{ID: "m", Topic: "receipts", Body: []byte("{}")}), "too large", 1)
	sh := d.withParam(t, "bytea_output=escape&DateStyle=SQL&IntervalStyle=iso_8601")
	require.Len(t, sh.json(t, 0, "claims", "unfinished"), 1)
	require.Equal(t, []string{"{}"}, field(sh.json(t, 0, "outbox", "parked", "events", "--body"), "body"))
}

func TestPgBouncerNeedsNoParameter(t *testing.T) {
	t.Parallel()
	d := newPostgres(t).migrated(t)
	pg, err := pgx.ParseConfig(d.url)
	require.NoError(t, err)
	addr := startServer(t, "pgbouncer", "process up", func(port string) []string {
		text := fmt.Sprintf("[databases]\n* = host=%s port=%d user=%s password='%s'\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = %s\n"+
			"unix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n",
			pg.Host, pg.Port, pg.User, pg.Password, port)
		if os.Geteuid() == 0 {
			text += "user = nobody\n"
		}
		config := filepath.Join(t.TempDir(), "pgbouncer.ini")
		require.NoError(t, os.WriteFile(config, []byte(text), 0o600))
		return []string{config}
	})
	sh := d.withURL(t, func(u *url.URL) { u.Host = addr })
	for range 2 {
		requireFindings(t, sh)
	}
}
