//go:build slow

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// TestKill ends the service with kill -9 while clients pay, and starts it again on the same
// file. Each payment must be there once.
func TestKill(t *testing.T) {
	file := filepath.Join(testkit.SQLiteDir(t), "payments.db")
	addr := "127.0.0.1:" + testkit.FreePort(t) // that nobody takes between two processes
	cmd, _, err := start(t, "-db", file, "-addr", addr)
	require.NoError(t, err)
	var clients sync.WaitGroup
	var paid atomic.Int64
	var stop atomic.Bool
	for n := range 8 {
		clients.Go(func() {
			c := &client{url: "http://" + addr + "/payments", user: "ann"}
			for i := 0; !stop.Load(); i++ {
				for answer := ""; !strings.HasPrefix(answer, "201"); {
					answer, _ = c.send(fmt.Sprint(n, "-", i), fiveDollars)
				}
				paid.Add(1)
			}
		})
	}
	for range 5 {
		before := paid.Load()
		testkit.Eventually(t, "more payments", func() bool { return paid.Load() > before+20 })
		require.NoError(t, cmd.Process.Kill())
		_ = cmd.Wait()
		cmd, _, err = start(t, "-db", file, "-addr", addr)
		require.NoError(t, err)
	}
	stop.Store(true)
	clients.Wait()
	s, err := open(t.Context(), file, false)
	require.NoError(t, err)
	defer s.closeStore()
	made, err := s.book.list(t.Context(), "ann")
	require.NoError(t, err)
	different := make(map[string]bool)
	for _, p := range made {
		different[p.ID] = true
	}
	assert.Len(t, made, int(paid.Load()))
	assert.Len(t, different, len(made))
}

// stormLasts is a minute, whatever IDEM_SOAK is.
const stormLasts = time.Minute

// TestSoak has impatient clients pay while servers are killed and database sessions are
// ended. Each payment must be made once, and no client may be told of one that wasn't.
func TestSoak(t *testing.T) {
	dsn := testkit.PostgresDatabase(t)
	conn, err := pgx.Connect(t.Context(), dsn)
	require.NoError(t, err)
	defer conn.Close(context.Background())
	ctx, cancel := context.WithTimeout(t.Context(), stormLasts)
	defer cancel()

	var replicas [2]atomic.Value // their addresses
	var wg sync.WaitGroup
	for i := range replicas {
		cmd, addr, err := start(t, "-db", dsn)
		require.NoError(t, err)
		replicas[i].Store(addr)
		wg.Go(func() {
			for sleep(ctx, rand.N(3*time.Second)) {
				_ = cmd.Process.Kill()
				_ = cmd.Wait()
				cmd, addr = restart(t, dsn)
				replicas[i].Store(addr)
			}
		})
	}
	var answers sync.Map // the body of each payment that a client was told of
	var requests, paid atomic.Int64
	for n := range 32 {
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				key := fmt.Sprintf("%d-%d", n, i)
				var copies sync.WaitGroup
				for range 1 + rand.N(3) {
					copies.Go(func() {
						for told := ""; told == ""; { // until it knows
							requests.Add(1)
							told = try(replicas[rand.N(2)].Load().(string), key)
							if told == "" {
								continue
							}
							if first, known := answers.LoadOrStore(key, told); known {
								assert.Equal(t, first, told)
							}
						}
					})
				}
				copies.Wait()
				paid.Add(1)
			}
		})
	}
	for sleep(ctx, rand.N(500*time.Millisecond)) {
		_, err := conn.Exec(t.Context(), `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE datname = current_database() AND pid <> pg_backend_pid() AND random() < 0.3`)
		assert.NoError(t, err)
	}
	wg.Wait()
	var rows, different int64
	require.NoError(t, conn.QueryRow(t.Context(), `SELECT count(*), count(DISTINCT id) FROM payments`).Scan(&rows, &different))
	t.Logf("%d requests, %d payments", requests.Load(), rows)
	assert.Equal(t, paid.Load(), rows)
	assert.Equal(t, paid.Load(), different)
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// restart starts a server. Its first session may have been ended, too.
func restart(t *testing.T, dsn string) (*exec.Cmd, string) {
	for {
		if cmd, addr, err := start(t, "-db", dsn); err == nil {
			return cmd, addr
		}
	}
}

// try sends a payment once, and may hang up early. It returns the answer to a payment
// that was made, or nothing.
func try(addr, key string) string {
	patience := 10 * time.Second
	if rand.N(4) == 0 {
		patience = rand.N(20 * time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/payments", strings.NewReader(fiveDollars))
	r.SetBasicAuth("ann", "")
	r.Header.Set("Idempotency-Key", key)
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusCreated {
		return ""
	}
	return string(body)
}
