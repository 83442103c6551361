//go:build slow

package pgstore_test

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testproxy"
)

// The test is the broker: it gives each process the deliveries that no earlier one has acked.
func TestCheckoutSurvivesKillsAndAnOutage(t *testing.T) {
	if args := os.Getenv("IDEM_TEST_CHECKOUT"); args != "" {
		runCheckout(t, strings.Fields(args))
		return
	}
	const orders, kills, acksPerKill = 600, 15, 30
	var charges sync.Map // the provider charges once for each key of an order
	provider := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { charges.Store(r.URL.Path, nil) }))
	defer provider.Close()
	s := newShop(t)
	proxy, dsn := testproxy.ForURL(t, s.dsn)
	unacked := map[string]int{}
	for n := range orders {
		if unacked[fmt.Sprint(n)] = 1; n%10 == 0 {
			unacked[fmt.Sprint(n)] = 2
		}
	}
	for run := range kills + 1 {
		args := []string{dsn, s.schema, provider.URL}
		for _, number := range slices.Sorted(maps.Keys(unacked)) {
			args = append(args, slices.Repeat([]string{number}, unacked[number])...)
		}
		process := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
		process.Env = append(os.Environ(), "IDEM_TEST_CHECKOUT="+strings.Join(args, " "))
		out, err := process.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, process.Start())
		for acks, lines := 0, bufio.NewScanner(out); lines.Scan(); {
			number, acked := strings.CutPrefix(lines.Text(), "ack message of ")
			if !acked {
				assert.Regexp(t, "^(PASS$|coverage: )", lines.Text())
				continue
			}
			unacked[number]--
			switch acks++; {
			case run == kills/2 && acks == 1:
				proxy.Refuse()
				time.Sleep(6 * time.Second)
				proxy.Restore()
			case run < kills && acks == acksPerKill:
				require.NoError(t, process.Process.Kill())
			}
		}
		require.Equal(t, run < kills, process.Wait() != nil, "process %d was killed", run)
	}
	assert.Zero(t, slices.Max(slices.Collect(maps.Values(unacked))))
	assert.Equal(t, orders, s.number("SELECT count(*) FROM payments WHERE receipt <> ''"))
	charged := 0
	for range charges.Range {
		charged++
	}
	assert.Equal(t, orders, charged)
}

func runCheckout(t *testing.T, args []string) {
	dsn, schema, provider, numbers := args[0], args[1], args[2], args[3:]
	c := &checkout{pool: pgtest.Pool(t, dsn, pgtest.MaxConns(8)), charge: func(ctx context.Context, key string, o Order) (Charge, error) {
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, provider+"/"+o.Number+"/"+key, nil)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return Charge{}, idem.Transient(err)
		}
		return Charge{Status: "paid", Receipt: key}, response.Body.Close()
	}}
	r := &idem.Receiver[*Delivery]{
		Handle: c.inbox(pgtest.Pool(t, dsn), pgstore.WithSchema(schema)), MaxAttempts: 5, Timeout: 10 * time.Second,
		Observe: func(_ context.Context, e idem.Event) {
			if e.Result == idem.Handled || e.Result == idem.Skipped {
				fmt.Println("ack", e.ID)
			} else if e.Result != idem.Retried {
				fmt.Println(e.Result, e.ID, e.Err)
			}
		},
	}
	consume(t, r, 8, len(numbers), func(n int) Order { return Order{Number: numbers[n], Cents: 500} })
	require.NoError(t, c.calls.Close(t.Context()))
}
