//go:build unix

package pgstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
)

// BenchmarkPayment compares a payment in InTx with the same one under a table of keys that
// is written by hand. They take turns, 100 payments each, on a server of their own, so that
// its CPU time can be told from that of others.
func BenchmarkPayment(b *testing.B) {
	cluster := pgtest.NewCluster(b)
	pool := pgtest.Pool(b, cluster.DSN(), pgtest.Param("synchronous_commit", "off"))
	_, err := pool.Exec(b.Context(), `CREATE TABLE accounts (id int PRIMARY KEY, cents bigint);
		INSERT INTO accounts SELECT n, 0 FROM generate_series(1, 1000) n;
		CREATE TABLE payments (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, account int, cents bigint);
		CREATE TABLE keys (key text PRIMARY KEY, fingerprint bytea, response bytea, created_at timestamptz DEFAULT now());
		CREATE INDEX ON keys (created_at)`, pgx.QueryExecModeSimpleProtocol)
	require.NoError(b, err)
	s := New(pool)
	require.NoError(b, s.Migrate(b.Context()))
	runner := s.InTx(pgx.TxOptions{})
	body := bytes.Repeat([]byte("x"), 200) // the answer, with its headers

	inTx := func(ctx context.Context, n int) error {
		c := idemstore.Claim{ID: idemstore.NewID("http", "pay", "user", strconv.Itoa(n)), Fingerprint: idemstore.NewFingerprint(1, body)}
		_, err := runner.Run(ctx, c, 24*time.Hour, func(ctx context.Context) ([]byte, error) {
			return body, payment(ctx, DB(ctx, pool), n)
		})
		return err
	}
	byHand := func(ctx context.Context, n int) error {
		f := idemstore.NewFingerprint(1, body)
		_, err := payOnce(ctx, pool, fmt.Sprintf("user:%d", n), f[:], body, n)
		return err
	}
	variants := []func(context.Context, int) error{byHand, inTx}
	var client, server [2]time.Duration
	const slice = 100
	n := 0
	run := func(v int) {
		for range slice {
			n++
			require.NoError(b, variants[v](b.Context(), n))
		}
	}
	run(0)
	run(1)
	rounds := 0
	for b.Loop() {
		rounds++
		for i := range 2 {
			v := (i + rounds) % 2
			c, s := clientTime(), serverTime(b, cluster)
			run(v)
			client[v] += clientTime() - c
			server[v] += serverTime(b, cluster) - s
		}
	}
	total := float64(rounds * slice)
	for v, name := range []string{"hand", "intx"} {
		b.ReportMetric(float64(client[v].Microseconds())/total, "client-µs/"+name)
		b.ReportMetric(float64(server[v].Microseconds())/total, "server-µs/"+name)
	}
	b.ReportMetric(float64(client[1])/float64(client[0]), "client-ratio")
	b.ReportMetric(float64(server[1])/float64(server[0]), "server-ratio")
	b.ReportMetric(float64(client[1]+server[1])/float64(client[0]+server[0]), "ratio")
	b.ReportMetric(0, "ns/op")
}

// BenchmarkDo compares the time of Do with that of Inbox.
func BenchmarkDo(b *testing.B) {
	compareTimes(b, [2]string{"inbox", "do"}, inboxAndDo(newApp(b, pgtest.Param("synchronous_commit", "off"))))
}

// BenchmarkOrdered compares the time of Inbox under OrderedClaims with the default's, each in a small table.
func BenchmarkOrdered(b *testing.B) {
	var ways [2]func(context.Context, string) error
	for i, layout := range []idemstore.ClaimLayout{idemstore.HashedClaims, idemstore.OrderedClaims} {
		a := newApp(b, pgtest.Param("synchronous_commit", "off"))
		WithClaimLayout(layout)(a.Store)
		ways[i] = inboxAndDo(a)[0]
	}
	compareTimes(b, [2]string{"hashed", "ordered"}, ways)
}

// compareTimes has two ways take turns, one message each.
func compareTimes(b *testing.B, names [2]string, ways [2]func(ctx context.Context, id string) error) {
	var took [2]time.Duration
	n := 0
	for b.Loop() {
		n++
		for i := range 2 {
			way, began := (i+n)%2, time.Now()
			require.NoError(b, ways[way](b.Context(), strconv.Itoa(n)))
			took[way] += time.Since(began)
		}
	}
	for i, name := range names {
		b.ReportMetric(float64(took[i].Microseconds())/float64(n), "µs/"+name)
	}
	b.ReportMetric(float64(took[1])/float64(took[0]), "ratio")
	b.ReportMetric(0, "ns/op")
}

func payment(ctx context.Context, tx DBTX, n int) error {
	account := 1 + n*7919%1000
	if _, err := tx.Exec(ctx, "UPDATE accounts SET cents = cents - $1 WHERE id = $2", 500, account); err != nil {
		return err
	}
	var id int64
	return tx.QueryRow(ctx, "INSERT INTO payments (account, cents) VALUES ($1, $2) RETURNING id", account, 500).Scan(&id)
}

var errOther = errors.New("the key was used for another request")

// payOnce is what one writes without this package: the key first, the answer last.
func payOnce(ctx context.Context, pool *pgxpool.Pool, key string, fingerprint, answer []byte, n int) ([]byte, error) {
	tx, err := pool.Begin(ctx)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback(ctx)
	tag, err := tx.Exec(ctx, "INSERT INTO keys (key, fingerprint) VALUES ($1, $2) ON CONFLICT DO NOTHING", key, fingerprint)
	if err != nil {
		return nil, err
	}
	if tag.RowsAffected() == 0 {
		var known, response []byte
		err := tx.QueryRow(ctx, "SELECT fingerprint, response FROM keys WHERE key = $1", key).Scan(&known, &response)
		if err == nil && !bytes.Equal(known, fingerprint) {
			err = errOther
		}
		return response, err
	}
	if err := payment(ctx, tx, n); err != nil {
		return nil, err
	}
	if _, err := tx.Exec(ctx, "UPDATE keys SET response = $2 WHERE key = $1", key, answer); err != nil {
		return nil, err
	}
	return answer, tx.Commit(ctx)
}

// clientTime is the CPU time of this process.
func clientTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// serverTime is the CPU time of the cluster's processes that are alive.
func serverTime(t testing.TB, c *pgtest.Cluster) (sum time.Duration) {
	pid := strconv.Itoa(c.PID())
	children, err := os.ReadFile("/proc/" + pid + "/task/" + pid + "/children")
	require.NoError(t, err)
	for _, child := range strings.Fields(string(children)) {
		stats, _ := filepath.Glob("/proc/" + child + "/task/*/schedstat")
		for _, name := range stats {
			text, _ := os.ReadFile(name)
			ran, _, _ := strings.Cut(string(text), " ")
			ns, _ := strconv.ParseInt(ran, 10, 64)
			sum += time.Duration(ns)
		}
	}
	return sum
}
