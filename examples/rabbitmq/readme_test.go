package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	backlog        = 60
	readmeAttempts = 10
)

// troubledBank fails for the order "poison" and hangs for "slow", each time after its write. After a
// third of the backlog it is down, until it has refused some order as often as outage says.
type troubledBank struct {
	outage int

	mu       sync.Mutex
	calls    map[string]int // while it is up
	refusals map[string]int
	longest  int // the most refusals of one order
}

func (p *troubledBank) debit(ctx context.Context, db pgstore.DBTX, body []byte) error {
	order := string(body)
	if _, err := db.Exec(ctx, `INSERT INTO debits VALUES ($1)`, order); err != nil {
		return err
	}
	switch {
	case !p.accept(order):
		return idem.Transient(errProviderDown)
	case order == "poison":
		return errors.New("the order is malformed")
	case order == "slow":
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// accept counts a call, and reports whether the bank is up. The outage spares the bad orders, since
// it would stretch the backoffs of their attempts to half a minute.
func (p *troubledBank) accept(order string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.calls) >= backlog/3 && p.longest < p.outage && order != "poison" && order != "slow" {
		p.refusals[order]++
		p.longest = max(p.longest, p.refusals[order])
		return false
	}
	p.calls[order]++
	return true
}

func (p *troubledBank) acceptedCalls() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.calls)
}

func (p *troubledBank) mostRefusals() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.longest
}

func TestREADMEsConsumer(t *testing.T) { testREADMEsConsumer(t, 3) }

func TestREADMEsConsumerOnABadDay(t *testing.T) {
	testkit.Slow(t) // it waits for ten timeouts of ten seconds, and their backoffs
	testREADMEsConsumer(t, readmeAttempts+1, "slow", "poison")
}

// testREADMEsConsumer puts the bad orders before a backlog that meets an outage.
func testREADMEsConsumer(t *testing.T, outage int, bad ...string) {
	t.Parallel()
	queue, ch := newQueue(t)
	_, dsn := testkit.PostgresSchema(t)
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.Tracer = pgstore.Tracer()
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(t.Context(), `CREATE TABLE debits (name text)`)
	require.NoError(t, err)
	want := map[string]int{}
	for _, order := range bad {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", queue, false, false, amqp.Publishing{MessageId: order, Body: []byte(order)}))
		want[order] = readmeAttempts
	}
	require.NoError(t, publish(t.Context(), queue, backlog)) // each order twice
	for n := range backlog {
		want[fmt.Sprintf("order-%d", n)] = 1
	}

	bank := &troubledBank{outage: outage, calls: map[string]int{}, refusals: map[string]int{}}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	result := make(chan error, 1)
	go func() { result <- consumeAsInREADME(ctx, pool, queue, bank.debit) }()
	for attempt := range want["slow"] { // together they may take longer than one wait allows
		testkit.Eventually(t, "another attempt of the slow order", func() bool { return bank.acceptedCalls()["slow"] > attempt })
	}
	for refusal := range outage {
		testkit.Eventually(t, "another refusal", func() bool { return len(result) > 0 || bank.mostRefusals() > refusal })
	}
	debits := func() (rows int) {
		require.NoError(t, pool.QueryRow(t.Context(), `SELECT count(*) FROM debits`).Scan(&rows))
		return rows
	}
	testkit.Eventually(t, "each order is debited", func() bool { return len(result) > 0 || debits() >= backlog })
	reused := amqp.Publishing{MessageId: "order-0-paid", Body: []byte("another order")}
	require.NoError(t, ch.PublishWithContext(t.Context(), "", queue, false, false, reused))
	bad = append(bad, reused.MessageId)
	testkit.Eventually(t, "the others are dead letters", func() bool { return len(result) > 0 || count(t, ch, queue+".dead") >= len(bad) })
	stop()
	require.NoError(t, <-result)

	assert.Equal(t, backlog, debits())
	assert.Equal(t, want, bank.acceptedCalls())
	assert.ElementsMatch(t, bad, takeIDs(t, ch, queue+".dead"))
}

// takeIDs empties a queue, and returns the ids of its messages.
func takeIDs(t *testing.T, ch *amqp.Channel, queue string) (ids []string) {
	for {
		msg, ok, err := ch.Get(queue, true)
		require.NoError(t, err)
		if !ok {
			return ids
		}
		ids = append(ids, msg.MessageId)
	}
}
