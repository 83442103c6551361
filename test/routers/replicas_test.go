package routers

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// connectReplica returns a service and a Runner that share only the database with others.
func connectReplica(t *testing.T, dsn string) (*service, idemstore.Runner) {
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return &service{testCase: cases["created"], t: t, pool: pool}, pgstore.New(pool, pgstore.WithSchema(schemaOf(pool))).InTx(pgx.TxOptions{})
}

// The first handler doesn't return before all duplicates have reached their endpoints.
func TestDuplicatesOnTwoReplicasPayOnce(t *testing.T) {
	const duplicates = 20
	pool, _ := openDatabase(t)
	for _, framework := range frameworks {
		for name, c := range map[string]struct {
			firstCommitFails bool
			runs             int64
			want             map[reply]int
		}{
			"first commits":      {false, 1, map[reply]int{paidNow: 1, paidBefore: duplicates - 1}},
			"first commit fails": {true, 2, map[reply]int{{500, idemhttp.TypeFailed, false}: 1, paidNow: 1, paidBefore: duplicates - 2}},
		} {
			t.Run(framework+"/"+name, func(t *testing.T) {
				var arrivals, runs atomic.Int64
				allArrived := make(chan struct{})
				anyReply, replied := context.WithCancel(t.Context())
				defer replied()
				policy := idemhttp.Policy{Wait: testkit.Patience, Scope: func(*http.Request) string {
					if arrivals.Add(1) == duplicates {
						close(allArrived)
					}
					return "ann"
				}}
				replies := make(chan reply, duplicates)
				for range 2 {
					s, runner := connectReplica(t, pool.Config().ConnString())
					s.work = func(ctx context.Context) error {
						defer waitFor(t, allArrived)
						first := runs.Add(1) == 1
						if !first && c.firstCommitFails { // or the failed request could find this payment, and replay it
							<-anyReply.Done()
						}
						return insertPayment(ctx, t, s.pool, first && c.firstCommitFails)
					}
					url := routers[framework](s, endpointFor(t, runner, t.Name(), policy)).start(t)
					for range duplicates / 2 {
						go func() {
							got := jsonPayment.send(t, url)
							if got.status == http.StatusCreated {
								assert.Equal(t, 1, paymentsOf(t, pool), "a success comes after its payment")
							}
							replied()
							replies <- got
						}()
					}
				}
				got := map[reply]int{}
				for range duplicates {
					got[<-replies]++
				}
				assert.Equal(t, c.want, got)
				assert.Equal(t, c.runs, runs.Load())
				assert.Equal(t, 1, paymentsOf(t, pool))
			})
		}
	}
}

// waitFor holds a handler until the channel is closed, or the test has ended.
func waitFor(t *testing.T, event <-chan struct{}) {
	select {
	case <-event:
	case <-t.Context().Done():
	}
}

const victimDSN = "IDEM_TEST_VICTIM_DSN"

func TestARetryAfterAKillPaysOnce(t *testing.T) {
	testkit.Slow(t)
	for _, framework := range frameworks {
		for point, committed := range map[string]bool{"before the commit": false, "after the commit": true} {
			t.Run(framework+"/"+point, func(t *testing.T) {
				if dsn := os.Getenv(victimDSN); dsn != "" {
					serveUntilKilled(t, dsn, routers[framework], committed)
					return
				}
				pool, _ := openDatabase(t)
				dsn := pool.Config().ConnString()
				victim := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", "-test.timeout=5m")
				victim.Env, victim.Stderr = append(os.Environ(), victimDSN+"="+dsn), os.Stderr
				stdout, err := victim.StdoutPipe()
				require.NoError(t, err)
				require.NoError(t, victim.Start())
				lines := bufio.NewScanner(stdout)
				require.True(t, lines.Scan(), "the victim prints its URL")
				url, first := lines.Text(), make(chan reply, 1)
				go func() { first <- jsonPayment.send(t, url) }()
				lines.Scan()
				assert.Equal(t, "halted", lines.Text())
				require.NoError(t, victim.Process.Kill())
				require.ErrorContains(t, victim.Wait(), "killed")
				assert.Zero(t, <-first, "the client has no response")
				assert.Equal(t, committed, paymentsOf(t, pool) == 1, "committed")

				s, runner := connectReplica(t, dsn)
				url = routers[framework](s, endpointFor(t, runner, t.Name(), idemhttp.Policy{Wait: testkit.Patience})).start(t)
				assert.Equal(t, reply{201, "paid", committed}, jsonPayment.send(t, url))
				assert.Equal(t, 1, paymentsOf(t, pool))
			})
		}
	}
}

// serveUntilKilled is the child process. It halts after its INSERT, or after the commit.
func serveUntilKilled(t *testing.T, dsn string, newRouter routerFunc, afterCommit bool) {
	s, runner := connectReplica(t, dsn)
	halt := func() {
		fmt.Println("halted")
		<-t.Context().Done()
	}
	if !afterCommit {
		s.work = func(ctx context.Context) error {
			defer halt()
			return insertPayment(ctx, t, s.pool, false)
		}
	}
	fmt.Println(newRouter(s, endpointFor(t, halting{runner, halt}, t.Name(), idemhttp.Policy{})).start(t))
	<-t.Context().Done()
}

// halting halts between the commit and the response.
type halting struct {
	inTx idemstore.Runner
	halt func()
}

func (h halting) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	defer h.halt()
	return h.inTx.Run(ctx, c, keep, work)
}
