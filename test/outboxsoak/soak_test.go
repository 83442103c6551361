//go:build slow && unix

// Package outboxsoak runs the system of examples/pipeline on PostgreSQL and RabbitMQ, with faults.
package outboxsoak

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	soakPerRound   = 3 * time.Second // of IDEM_SOAK: the default makes 200 rounds, 100,000 orders
	ordersPerRound = 500
	clients        = 20
	customers      = 97
	cutEvery       = 3  // rounds
	freezeEvery    = 20 // rounds
	patience       = 5 * time.Minute
)

// Each round places orders and kills a replica. The test ends when the work is done.
func TestSoakPipeline(t *testing.T) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	rounds := max(int(length/soakPerRound), 2*cutEvery)
	orders := rounds * ordersPerRound
	c := newCluster(t)
	audit := c.startAudit()

	random := rand.New(rand.NewPCG(1, 2))
	var cuts, freezes int
	for round := range rounds {
		var l *load
		traffic := func() { l = c.placeOrders(round * ordersPerRound) }
		if round%freezeEvery == 1 {
			c.freezeRelay(traffic)
			freezes++
		} else {
			traffic()
		}
		<-l.halfway
		if round%cutEvery == cutEvery-1 {
			cut(c.proxies[cuts%len(c.proxies)])
			cuts++
		}
		victim := &c.replicas[random.IntN(len(c.replicas))]
		c.kill(victim)
		c.start(victim)
		require.NoError(t, l.Wait())
	}

	const applied = "SELECT count(DISTINCT number) FROM entries WHERE stage = $1"
	for round := range rounds { // a backlog may take longer than one wait allows
		testkit.Eventually(t, "the events of another round", func() bool { return audit.first.Load() >= int64(2*(round+1)*ordersPerRound) })
	}
	testkit.Eventually(t, "all events are published and consumed", func() bool {
		return c.isDrained() && c.count(applied, "ledger") == orders
	})
	for _, stage := range []string{"orders", "billing", "ledger"} {
		assert.Equal(t, orders, c.count(applied, stage), "%s: lost", stage)
		assert.Equal(t, orders, c.count("SELECT count(*) FROM entries WHERE stage = $1", stage), "%s: applied twice", stage)
	}
	assert.EqualValues(t, 2*orders, audit.first.Load(), "distinct message ids")
	assert.Zero(t, audit.misordered.Load(), "first arrivals out of order")
	t.Logf("%d orders, %d kills, %d frozen relays, %d cuts; %d events were published again",
		orders, rounds, freezes, cuts, audit.duplicates.Load())
}

func (c *cluster) isDrained() bool {
	stats, err := c.outbox.Stats(c.t.Context())
	require.NoError(c.t, err)
	require.Zero(c.t, stats.Parked)
	waiting := int(stats.Backlog)
	for _, name := range []string{"billing", "ledger", "audit"} {
		queue, err := c.channel.QueueDeclarePassive(c.config.Name+"."+name, true, false, false, false, nil)
		require.NoError(c.t, err)
		waiting += queue.Messages
	}
	return waiting == 0
}

// load is the orders of one round.
type load struct {
	errgroup.Group
	halfway chan struct{}
}

func (c *cluster) placeOrders(first int) *load {
	l := &load{halfway: make(chan struct{})}
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	c.t.Cleanup(cancel)
	slots := make(chan struct{}, clients)
	var done atomic.Int32
	for i := range ordersPerRound {
		l.Go(func() error {
			slots <- struct{}{}
			err := c.placeOrder(ctx, first+i)
			<-slots
			if done.Add(1) == ordersPerRound/2 {
				close(l.halfway)
			}
			return err
		})
	}
	return l
}

var client = &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: clients}}

// placeOrder tries one replica after the other, with the same key, until one responds 201.
func (c *cluster) placeOrder(ctx context.Context, number int) error {
	body := fmt.Sprintf(`{"Order": %d, "Customer": "c%d"}`, number, number%customers)
	for turn := number; ; turn++ {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.replicas[turn%len(c.replicas)].url, strings.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Idempotency-Key", fmt.Sprint("order-", number))
		resp, err := client.Do(req)
		if err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusCreated {
				return nil
			}
			err = fmt.Errorf("status %s", resp.Status)
		}
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("order %d: %w", number, err)
		}
	}
}

// audit counts the arrivals at a queue that gets every event.
type audit struct{ first, duplicates, misordered atomic.Int64 }

func (c *cluster) startAudit() *audit {
	deliveries, err := c.channel.Consume(c.config.Name+".audit", "", true, true, false, false, nil)
	require.NoError(c.t, err)
	a := &audit{}
	go func() {
		seen, versions := map[string]bool{}, map[string]int{}
		for d := range deliveries {
			if seen[d.MessageId] {
				a.duplicates.Add(1)
				continue
			}
			var e event
			if json.Unmarshal(d.Body, &e) != nil || e.Version != versions[e.Customer]+1 {
				a.misordered.Add(1)
			}
			seen[d.MessageId], versions[e.Customer] = true, e.Version
			a.first.Add(1)
		}
	}()
	return a
}
