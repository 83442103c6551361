//go:build slow

package pgstore

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
)

// TestStorm sends payments to two processes that share a database, and messages to a
// consumer, while sessions, processes and the server are killed.
func TestStorm(t *testing.T) {
	storm(t, 1000, 25)
}

// TestSoak sends some 800 requests for each second of IDEM_SOAK, half a million by default.
func TestSoak(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	storm(t, int(600*lasts.Seconds()), 500)
}

// storm sends so many payments, each with a key of its own, from clients that hang up, send
// copies, and try again until they have an answer. There is a message for each payment, and a
// copy of it. After each so many requests something is killed.
func storm(t *testing.T, payments int, calm int64) {
	s := newStormy(t)
	answers := make([]string, payments)
	var next atomic.Int64
	var clients, chaos sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for i := next.Add(1) - 1; i < int64(payments); i = next.Add(1) - 1 {
				key := fmt.Sprint("key-", i)
				answers[i] = s.insist(key)
				var copies sync.WaitGroup
				copies.Go(func() { s.deliver(key) })
				copies.Go(func() { s.deliver(key) })
				copies.Wait()
			}
		})
	}
	over := make(chan struct{})
	chaos.Go(func() { s.wreck(calm, over) })
	clients.Wait()
	close(over)
	chaos.Wait()
	t.Logf("%d payments, %d requests, %d hung up, %d refused; killed: %d sessions, %d processes, %d servers",
		payments, s.requests.Load(), s.hungUp.Load(), s.refused.Load(), s.sessions, s.processes, s.servers)
	s.check(answers)
}

// stormy is two replicas of a service, and the database that they share.
type stormy struct {
	t        testing.TB
	cluster  *pgtest.Cluster
	replicas [2]*replica
	consumer *Store

	requests, hungUp, refused    atomic.Int64
	sessions, processes, servers int
}

func newStormy(t testing.TB) *stormy {
	s := &stormy{t: t, cluster: pgtest.NewCluster(t)}
	s.consumer = New(pgtest.Pool(t, s.cluster.DSN()))
	require.NoError(t, s.consumer.Migrate(t.Context()))
	_, err := s.consumer.pool.Exec(t.Context(), `CREATE TABLE payments (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text);
		CREATE TABLE charges (note text)`, pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err)
	for i := range s.replicas {
		s.replicas[i] = &replica{t: t, dsn: s.cluster.DSN()}
		s.replicas[i].start()
		t.Cleanup(s.replicas[i].kill)
	}
	return s
}

// insist sends a payment until it is answered 201. All such answers must be the same.
func (s *stormy) insist(key string) (answer string) {
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); {
		copies := 1
		if rand.IntN(10) == 0 {
			copies = 3
		}
		replies := make(chan string, copies)
		for range copies {
			go func() { replies <- s.post(key) }()
		}
		for range copies {
			reply := <-replies
			if answer != "" && reply != "" {
				assert.Equal(s.t, answer, reply, key)
			}
			answer = cmp.Or(answer, reply)
		}
		if answer != "" {
			return answer
		}
		time.Sleep(rand.N(5 * time.Millisecond))
	}
	s.t.Errorf("%s was never answered", key)
	return ""
}

// post returns the answer to a payment that was made, or "".
func (s *stormy) post(key string) string {
	s.requests.Add(1)
	patience := 20 * time.Second
	if rand.IntN(10) == 0 {
		patience = rand.N(10 * time.Millisecond)
	}
	ctx, hangUp := context.WithTimeout(context.Background(), patience)
	defer hangUp()
	url := s.replicas[rand.IntN(len(s.replicas))].url.Load().(string)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(key))
	if err != nil {
		s.t.Error(err)
		return ""
	}
	req.Header.Set("Idempotency-Key", key)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		s.hungUp.Add(1)
		return ""
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		s.hungUp.Add(1)
	case resp.StatusCode == http.StatusCreated:
		return string(text)
	case resp.StatusCode == http.StatusConflict, resp.StatusCode >= 500:
		s.refused.Add(1)
	default:
		s.t.Errorf("%s: %s %s", key, resp.Status, text)
	}
	return ""
}

// deliver has a message handled as a broker does: again and again until there is no error.
func (s *stormy) deliver(id string) {
	ctx := context.Background()
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(rand.N(5 * time.Millisecond)) {
		err := pgx.BeginFunc(ctx, s.consumer.pool, func(tx pgx.Tx) error {
			first, err := s.consumer.First(ctx, tx, "billing", idem.ID(id))
			if err == nil && first {
				_, err = tx.Exec(ctx, "INSERT INTO charges (note) VALUES ($1)", id)
			}
			return err
		})
		if err == nil {
			return
		}
	}
	s.t.Errorf("message %s was never handled", id)
}

// wreck kills something after each so many requests, until over is closed: mostly a session,
// each tenth time a process, and each twentieth time the server.
func (s *stormy) wreck(calm int64, over <-chan struct{}) {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	next := calm
	for kills := 1; ; {
		select {
		case <-over:
			return
		case <-tick.C:
		}
		if s.requests.Load() < next {
			continue
		}
		switch {
		case kills%20 == 15:
			s.cluster.Stop([]string{"fast", "immediate"}[s.servers%2])
			s.cluster.Start()
			s.servers++
		case kills%10 == 9:
			r := s.replicas[s.processes%2]
			r.kill()
			r.start()
			s.processes++
		default:
			s.sessions += s.killSession()
		}
		kills++
		next = s.requests.Load() + calm
	}
}

func (s *stormy) killSession() (n int) {
	conn, err := pgx.Connect(context.Background(), s.cluster.DSN())
	if err != nil {
		return 0
	}
	defer conn.Close(context.Background())
	_ = conn.QueryRow(context.Background(), `SELECT count(pg_terminate_backend(pid)) FROM (SELECT pid FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() ORDER BY random() LIMIT 1) AS victim`).Scan(&n)
	return n
}

// check compares what the clients were told with what there is: a payment for each of them,
// and no other.
func (s *stormy) check(answers []string) {
	conn, err := pgx.Connect(context.Background(), s.cluster.DSN())
	require.NoError(s.t, err)
	defer conn.Close(context.Background())
	rows, err := conn.Query(context.Background(), "SELECT note, id FROM payments")
	require.NoError(s.t, err)
	paid := map[string]string{}
	var key string
	var id int64
	_, err = pgx.ForEachRow(rows, []any{&key, &id}, func() error {
		assert.Empty(s.t, paid[key], "%s was paid twice", key)
		paid[key] = fmt.Sprintf("payment %d", id)
		return nil
	})
	require.NoError(s.t, err)
	assert.Equal(s.t, len(answers), len(paid), "payments made")
	var charges, different int
	require.NoError(s.t, conn.QueryRow(context.Background(), "SELECT count(*), count(DISTINCT note) FROM charges").Scan(&charges, &different))
	assert.Equal(s.t, []int{len(answers), len(answers)}, []int{charges, different}, "messages handled")
	for i, answer := range answers {
		key := fmt.Sprint("key-", i)
		if paid[key] != answer {
			s.t.Errorf("%s was answered %q, and there is %q", key, answer, paid[key])
		}
	}
}

// replica is a process of the service: this test's program, started anew.
type replica struct {
	t   testing.TB
	dsn string
	cmd *exec.Cmd
	url atomic.Value
}

const replicaVariable = "IDEM_PGSTORE_REPLICA"

func init() {
	if dsn := os.Getenv(replicaVariable); dsn != "" {
		fmt.Fprintln(os.Stderr, serveReplica(dsn))
		os.Exit(1)
	}
}

func (r *replica) start() {
	r.cmd = exec.Command(os.Args[0])
	r.cmd.Env = append(os.Environ(), replicaVariable+"="+r.dsn)
	out, err := r.cmd.StdoutPipe()
	if err == nil {
		err = r.cmd.Start()
	}
	if err != nil {
		r.t.Error(err)
		return
	}
	address, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		r.t.Error("the replica doesn't say its address: ", err)
	}
	r.url.Store("http://" + strings.TrimSpace(address))
}

// kill is kill -9.
func (r *replica) kill() {
	_ = r.cmd.Process.Kill()
	_ = r.cmd.Wait()
}

// serveReplica is the main function of a replica.
func serveReplica(dsn string) error {
	pool, err := pgxpool.New(context.Background(), dsn)
	if err != nil {
		return err
	}
	runner := New(pool).InTx(pgx.TxOptions{})
	everybody := func(*http.Request) string { return "everybody" }
	endpoint, err := idemhttp.New(runner, "pay", idemhttp.Policy{Scope: everybody})
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(listener.Addr())
	return http.Serve(listener, endpoint.Handler(stormyPayment(pool)))
}

// stormyPayment pays, and sometimes fails after that, or doesn't look whether the payment has
// failed.
func stormyPayment(pool *pgxpool.Pool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		key, _ := io.ReadAll(r.Body)
		var id int64
		err := DB(r.Context(), pool).QueryRow(r.Context(), "INSERT INTO payments (note) VALUES ($1) RETURNING id", string(key)).Scan(&id)
		switch n := rand.IntN(200); {
		case n == 0:
			panic(http.ErrAbortHandler)
		case n < 4: // whatever err is
			time.Sleep(rand.N(20 * time.Millisecond))
		case n < 8 || err != nil:
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusCreated)
		_, _ = fmt.Fprintf(w, "payment %d", id)
	}
}
