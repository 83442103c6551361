//go:build slow

package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

const firstReleaseWithOutbox = "fd62ad8"

// The lease is ended again and again, so the two relays take over each other's pending and failed
// messages. Until the former holder notices, both are active.
func TestAReleasedRelaySharesTheTable(t *testing.T) {
	t.Parallel()
	ctx, databaseURL := t.Context(), testkit.PostgresDatabase(t)
	pool, err := openPool(ctx, databaseURL, 4)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	outbox := pgstore.NewOutbox(pool, "billing")
	require.NoError(t, outbox.Migrate(ctx))

	broker := &flakyBroker{arrived: map[string][]string{}, firsts: map[string]int{}}
	server := httptest.NewServer(broker)
	t.Cleanup(server.Close)
	startReleasedRelay(t, databaseURL, server.URL)
	relay := &idemoutbox.Relay{
		Store: outbox, Publisher: broker,
		Lease: 2 * time.Second, PollInterval: 20 * time.Millisecond, Logger: slog.New(slog.DiscardHandler),
	}
	background(t, relay.Run)

	backlog := func() int64 {
		stats, err := outbox.Stats(ctx)
		require.NoError(t, err)
		return stats.Backlog
	}
	want := map[string][]string{}
	testkit.Eventually(t, "both relays have had their share", func() bool {
		var msgs []idemoutbox.Message
		for i := range 60 - backlog() {
			key := fmt.Sprint(i % 4)
			m := idemoutbox.Message{Topic: "t", Key: key, ID: fmt.Sprint(len(want[key]))}
			msgs, want[key] = append(msgs, m), append(want[key], m.ID)
		}
		require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return outbox.Enqueue(ctx, tx, msgs...) }))
		_, err := pool.Exec(ctx, "UPDATE idem_outbox_leases SET expires_at = now()")
		require.NoError(t, err)
		broker.mu.Lock()
		defer broker.mu.Unlock()
		return min(broker.firsts["released"], broker.firsts["current"]) >= 100
	})
	testkit.Eventually(t, "the outbox is empty", func() bool { return backlog() == 0 })
	broker.mu.Lock()
	defer broker.mu.Unlock()
	require.Equal(t, want, broker.arrived)
}

func startReleasedRelay(t *testing.T, args ...string) {
	const build = `git -C ../.. archive "$1" | tar -x -C "$2" && cp -R testdata "$2/idemstore/pgstore/relay" &&
		GOWORK=off go build -C "$2/idemstore/pgstore" -o "$2/relay" ./relay`
	tree := t.TempDir()
	output, err := exec.Command("sh", "-c", build, "sh", firstReleaseWithOutbox, tree).CombinedOutput()
	require.NoError(t, err, "building a release needs a clone with its full history:\n%s", output)

	cmd := exec.Command(filepath.Join(tree, "relay"), args...)
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { require.NoError(t, errors.Join(input.Close(), cmd.Wait())) })
}

// flakyBroker fails every twentieth attempt.
type flakyBroker struct {
	mu       sync.Mutex
	attempts int
	arrived  map[string][]string // the first arrivals of each key
	firsts   map[string]int      // how many of those came from each relay
}

func (b *flakyBroker) receive(relay, key, id string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempts++; b.attempts%20 == 0 {
		return errors.New("the broker is busy")
	}
	if !slices.Contains(b.arrived[key], id) {
		b.arrived[key] = append(b.arrived[key], id)
		b.firsts[relay]++
	}
	return nil
}

func (b *flakyBroker) Publish(_ context.Context, msgs []idemoutbox.Message) (errs []error) {
	for _, m := range msgs {
		errs = append(errs, b.receive("current", m.Key, m.ID))
	}
	return errs
}

func (b *flakyBroker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if b.receive("released", r.FormValue("key"), r.FormValue("id")) != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}
