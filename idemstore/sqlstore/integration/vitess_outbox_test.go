package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestVitessOutbox(t *testing.T) {
	outboxSuite(t, openDSN(t, testkit.VitessKeyspace(t, "one")), Vitess)
	t.Run("the manual's VSchema", func(t *testing.T) { testShardedOutbox(t, "two", "-80", "80-") })
	t.Run("without a sequence", func(t *testing.T) { testShardedOutbox(t, "four", fourShards...) })
}

func testShardedOutbox(t *testing.T, name string, shards ...string) {
	k, first := openKeyspace(t, name), name+":"+shards[0]
	outboxSuite(t, k.with(t, "/"+name, "/"+first).db, Vitess)
	k.must("TRUNCATE idem_outbox")

	const payments = 600
	outbox := k.Outbox("events")
	_, err := outbox.Acquire(t.Context(), "relay", time.Minute)
	require.ErrorContains(t, err, "KEYSPACE:SHARD")
	onShard := k.with(t, "/"+name, "/"+first, WithSchema(name)).Outbox("events")
	require.NoError(t, onShard.Migrate(t.Context()))
	require.ErrorIs(t, byAccount(ways["Inbox"](t, k.Runner, func(ctx context.Context, _ int) error {
		return onShard.Enqueuer(k.db).Enqueue(ctx, idemoutbox.Message{Topic: "paid"})
	}))(t.Context(), 0), idemoutbox.ErrInvalid)

	var mu sync.Mutex
	var calls, published atomic.Int64
	balances := make(map[string][]int)
	publish := idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		if calls.Add(1)%20 == 0 {
			return slices.Repeat([]error{errWork}, len(msgs))
		}
		mu.Lock()
		defer mu.Unlock()
		for _, m := range msgs {
			balances[m.Key] = append(balances[m.Key], number(string(m.Body)))
		}
		published.Add(int64(len(msgs)))
		return make([]error, len(msgs))
	})
	ctx, stop := context.WithCancel(t.Context())
	var relays sync.WaitGroup
	defer relays.Wait()
	defer stop()
	for _, shard := range shards {
		relay := &idemoutbox.Relay{Store: NewOutbox(openDSN(t, testkit.VitessDSN(t, name+":"+shard)), Vitess, "events"), Publisher: publish}
		relays.Go(func() { assert.NoError(t, relay.Run(ctx)) })
	}
	pay := byAccount(ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
		event := idemoutbox.Message{Topic: "paid", Key: strconv.Itoa(accountOf(n))}
		if err := k.credit(ctx, n); err != nil {
			return err
		}
		if err := DB(ctx, k.db).QueryRowContext(ctx, "SELECT cents FROM accounts WHERE id = ?", accountOf(n)).Scan(&event.Body); err != nil {
			return err
		}
		return outbox.Enqueuer(k.db).Enqueue(ctx, event)
	}))
	assert.Empty(t, payAll(t, []payFunc{pay, pay}, payments))
	require.Eventually(t, func() bool { return k.count("idem_outbox") == 0 }, testkit.Patience, 50*time.Millisecond)
	stop()
	relays.Wait()
	assert.EqualValues(t, payments, published.Load())
	for got := range maps.Values(balances) {
		assert.True(t, slices.IsSorted(got) && got[len(got)-1] == len(got), got)
	}

	// A Reshard creates a table from this text, and wants the same text back.
	behind, table := behindVitess(t), [2]string{}
	scratch(t, behind, "CREATE DATABASE copy", "DROP DATABASE copy")
	require.NoError(t, behind.QueryRowContext(t.Context(), "SHOW CREATE TABLE `vt_"+name+"_"+shards[0]+"`.idem_outbox").Scan(new(string), &table[0]))
	require.NoError(t, execScript(t.Context(), behind, strings.Replace(table[0], "TABLE ", "TABLE copy.", 1)))
	require.NoError(t, behind.QueryRowContext(t.Context(), "SHOW CREATE TABLE copy.idem_outbox").Scan(new(string), &table[1]))
	assert.Equal(t, table[0], table[1])
}

// MoveTables removes AUTO_INCREMENT from the tables that it creates.
func TestVitessOutboxAfterMoveTables(t *testing.T) {
	enqueue := func(name string) (keyspace, payFunc) {
		k := openKeyspace(t, name)
		k.must("ALTER TABLE idem_outbox MODIFY seq bigint NOT NULL")
		return k, byAccount(ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
			return k.Outbox("events").Enqueuer(k.db).Enqueue(ctx, idemoutbox.Message{Topic: "paid", Key: strconv.Itoa(accountOf(n))})
		}))
	}
	_, pay := enqueue("four")
	err := pay(t.Context(), 0)
	require.ErrorContains(t, err, "1364")
	require.True(t, idem.IsTransient(err), "without a sequence: %v", err)

	k, pay := enqueue("two")
	assert.Empty(t, payAll(t, []payFunc{pay}, 60))
	seqs := make(map[int64]bool)
	require.NoError(t, scanRows(t.Context(), k.db, "SELECT seq FROM idem_outbox", nil, func(rows *sql.Rows) error {
		var seq int64
		err := rows.Scan(&seq)
		seqs[seq] = true
		return err
	}))
	assert.Len(t, seqs, 60, "a merge of the shards needs distinct numbers")
}

func TestVitessOperatorsWritesNeedAShard(t *testing.T) {
	k, ctx := openKeyspace(t, "four"), t.Context()
	park := func(dsn string) {
		require.NoError(t, execScript(ctx, openDSN(t, dsn), fmt.Sprintf(`INSERT INTO idem_outbox
			(seq, outbox, id, topic, msg_key, headers, size, lane, created_at, state) VALUES %s'parked'), %s'retrying')`,
			"(1, 'events', 'a', 't', 'k', '{}', 1, 1, NOW(), ", "(2, 'events', 'b', 't', 'l', '{}', 1, 2, NOW(), ")))
	}
	for _, shard := range fourShards {
		park(testkit.VitessDSN(t, "four:"+shard))
	}
	open := func(dialect Dialect, database string, opts ...Option) *Store {
		db := openDSN(t, strings.Replace(testkit.VitessDSN(t, database), "single", "multi", 1)) // the server's default
		db.SetMaxOpenConns(1)
		return New(db, dialect, append(opts, WithLogger(new(testkit.Log).Logger()))...)
	}
	operate := func(store *Store) (changed int64, errs []error) {
		outbox := store.Outbox("events")
		failing, failingErr := outbox.DiscardFailing(ctx, 2)
		retried, retryErr := outbox.Admin.Retry(ctx, 1)
		discarded, discardErr := outbox.Discard(ctx, 1)
		_, namesErr := store.OutboxNames(ctx)
		return failing + retried + discarded, []error{failingErr, retryErr, discardErr, namesErr}
	}
	for _, dialect := range []Dialect{MySQL, Vitess} {
		for _, store := range []*Store{open(dialect, "four"), open(dialect, "four@primary"), open(dialect, "one", WithSchema("four")), open(dialect, "", WithSchema("four"))} {
			_, errs := operate(store)
			for _, err := range errs {
				assert.ErrorContains(t, err, "KEYSPACE:SHARD")
			}
		}
	}
	_, err := open(MySQL, "four[-]").Outbox("events").Retry(ctx, 1)
	assert.ErrorContains(t, err, "KEYSPACE:SHARD")
	require.Equal(t, []int{4, 8}, []int{k.count("idem_outbox WHERE state = 'parked'"), k.count("idem_outbox")})
	_, err = open(MySQL, "four").Outbox("events").Parked(ctx, 0, 10)
	require.NoError(t, err)

	one := openKeyspace(t, "one")
	park(one.dsn)
	for _, store := range []*Store{open(MySQL, "one"), open(Vitess, "four:c0-")} {
		changed, errs := operate(store)
		require.NoError(t, errors.Join(errs...))
		assert.EqualValues(t, 2, changed)
	}
	retried, err := open(MySQL, "four:-40").Outbox("events").Retry(ctx, 1)
	require.NoError(t, err)
	assert.EqualValues(t, 1, retried)
	assert.Equal(t, []int{2, 7}, []int{k.count("idem_outbox WHERE state = 'parked'"), k.count("idem_outbox")})
}
