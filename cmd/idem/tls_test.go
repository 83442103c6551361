package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/idem-go/idem/internal/testkit"
)

// certificate is its own authority, and serves for both ends of a connection to 127.0.0.1.
type certificate struct {
	certFile, keyFile string
	server            *tls.Config // requires the certificate of clients too
}

func newCertificate(t *testing.T) certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(24 * time.Hour)}
	template.Subject.CommonName = testkit.Name()
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)

	c := certificate{certFile: filepath.Join(t.TempDir(), "cert.pem"), keyFile: filepath.Join(t.TempDir(), "key.pem")}
	require.NoError(t, os.WriteFile(c.certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}), 0o600))
	require.NoError(t, os.WriteFile(c.keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), 0o600))
	pair, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	require.NoError(t, err)
	c.server = &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	c.server.ClientCAs.AddCert(pair.Leaf)
	return c
}

func (c certificate) params() string {
	return "tls_ca=" + url.PathEscape(c.certFile) + "&tls_cert=" + url.PathEscape(c.certFile) + "&tls_key=" + url.PathEscape(c.keyFile)
}

// terminateTLS puts TLS in front of a server, as a load balancer does.
func (c certificate) terminateTLS(t *testing.T, server string) (addr string) {
	listener, err := tls.Listen("tcp", "127.0.0.1:0", c.server)
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_, _ = to.Close(), from.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			if upstream, err := net.Dial("tcp", server); err == nil {
				go forward(client, upstream)
				go forward(upstream, client)
			}
		}
	}()
	return listener.Addr().String()
}

func TestTLSOnRabbitMQAndRedis(t *testing.T) {
	t.Parallel()
	cert := newCertificate(t)
	for plain, q := range map[string]*queues{testkit.RabbitMQ.URL(): newRabbitMQ(t), testkit.Redis.URL(): newRedisStreams(t)} {
		q.reject("m1", "no such customer", "{}")
		secure := mustParseURL(t, plain)
		secure.Scheme, secure.Host = secure.Scheme+"s", cert.terminateTLS(t, secure.Host)
		require.Contains(t, brokerShell(secure.String()).run(t, exitFailed, q.list()...).stderr, "certificate")
		secure.RawQuery = cert.params()
		require.Equal(t, []object{{"moved": 1.0}}, brokerShell(secure.String()).json(t, 0, q.redrive("--yes")...))
	}
}

func TestTLSAndSASLOnKafka(t *testing.T) {
	t.Parallel()
	cert := newCertificate(t)
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "dead"), kfake.TLS(cert.server), kfake.EnableSASL(),
		kfake.Superuser("PLAIN", "plain", awkwardPassword),
		kfake.Superuser("SCRAM-SHA-256", "scram-sha-256", awkwardPassword),
		kfake.Superuser("SCRAM-SHA-512", "scram-sha-512", awkwardPassword))
	require.NoError(t, err)
	defer cluster.Close()
	as := func(mechanism, password string) shell {
		return brokerShell("kafka://" + url.UserPassword(mechanism, password).String() + "@" + cluster.ListenAddrs()[0] +
			"?sasl=" + mechanism + "&" + cert.params())
	}
	for _, mechanism := range []string{"plain", "scram-sha-256", "scram-sha-512"} {
		as(mechanism, awkwardPassword).run(t, 0, "dlq", "list", "dead")
	}
	require.NotContains(t, as("plain", "hunter2").run(t, exitFailed, "dlq", "list", "dead").stderr, "hunter2")
}

func TestTLSAndLoginOnNATS(t *testing.T) {
	t.Parallel()
	cert := newCertificate(t)
	for login, flags := range map[string][]string{"oncall:hunter2": {"--user", "oncall", "--pass", "hunter2"}, "hunter2": {"--auth", "hunter2"}} {
		config := filepath.Join(t.TempDir(), "nats.conf")
		require.NoError(t, os.WriteFile(config, fmt.Appendf(nil,
			"authorization {timeout: 60}\ntls {cert_file: %[1]q, key_file: %q, ca_file: %[1]q, verify: true, timeout: 60}", cert.certFile, cert.keyFile), 0o600))
		addr := startServer(t, "nats-server", "Server is ready", func(port string) []string {
			return append([]string{"-c", config, "-a", "127.0.0.1", "-p", port, "-js", "-sd", "."}, flags...)
		})
		list := func(login string) string {
			return brokerShell("nats://"+login+"@"+addr+"?"+cert.params()).run(t, exitFailed, "dlq", "list", "dead").stderr
		}
		require.Contains(t, list(login), "stream not found") // the response of a server that has let it in
		require.Contains(t, strings.ToLower(list(login+"x")), "authorization violation")
	}
}

func TestDatabasesDontFallBackFromTLS(t *testing.T) {
	t.Parallel()
	for _, d := range []*database{newPostgres(t), newMySQL(t)} {
		out := d.withParam(t, newCertificate(t).params()).run(t, exitFailed, "migrate")
		require.Regexp(t, "(?i)connecting to .*tls", out.stderr)
	}
	out := newMySQL(t).withParam(t, "tls=preferred&"+newCertificate(t).params()).run(t, exitFailed, "migrate")
	require.Regexp(t, "(?i)connecting to .*tls", out.stderr)
}
