package main

import (
	"io"
	"net"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]address{
		"sqlite:shop.db":       {scheme: "sqlite", path: "shop.db"},
		"sqlite:///a/b?#.db":   {scheme: "sqlite", path: "/a/b?#.db"},
		"amqp://u:p@s:s@h/%2F": {scheme: "amqp", user: "u", password: "p@s:s", hosts: []string{"h"}, path: "/", params: url.Values{}},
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

// There is no default host, a parameter needs a value, and a password with a slash isn't taken for a path.
var malformed = []string{
	"", "sqlite:", "postgres://", "postgres:///db", "redis://:hunter2@", "redis://a,,b", "redis://:6379", "redis://h:0", "redis://h:65536",
	"postgres://u:hunter2/db", "postgres://u:hunter/2@h/db", "postgres://u:hunter?2@h/db", "postgres://u:hunter%2@h/db",
	"postgres://h/db?password=a@hunter2", "postgres://h/db?password=a&hunter2", "postgres://h/%zz", "redis://h?tls=true&tls=false",
	"u:hunter2@tcp(h:3306)/db", "mysql://u:hunter2@tcp(h:3306)/db", "host=h password=hunter2",
	"sqs://eu-west-1?endpoint=", "postgres://h/db?host=", "sqlite:shop.db?_pragma=busy_timeout(5000)",
}

// FuzzParseAddress checks that an accepted URL names its server, and that its password is hidden,
// also in its decoded form.
func FuzzParseAddress(f *testing.F) {
	for _, text := range append(malformed, "sqlite:x", "kafka://u:p%2F@a:1,[::1]/x?a=b&c=d", "redis://:\"\n@h") {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		addr, err := parseAddress(text)
		if err != nil || addr.scheme == "sqlite" {
			return
		}
		require.NotEmpty(t, addr.hosts)
		for _, host := range addr.hostPorts("1") {
			name, port, err := net.SplitHostPort(host)
			require.NoError(t, err)
			require.False(t, name == "" || port == "" || strings.ContainsAny(name, "@/?#"), host)
		}
		if addr.password != "" {
			require.Equal(t, "xxxxx", newMessages(io.Discard, findSecrets([]string{text})).hide.Replace(addr.password))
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
