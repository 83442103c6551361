package main

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func (d *database) enqueue(t *testing.T, name string, msgs ...idemoutbox.Message) *sqlstore.Outbox {
	outbox := d.store.Outbox(name)
	tx, err := d.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, outbox.Enqueue(t.Context(), tx, msgs...))
	require.NoError(t, tx.Commit())
	return outbox
}

// startRelay runs a relay whose messages wait for an hour after their tenth failure.
func startRelay(t *testing.T, store idemoutbox.Store, publisher idemoutbox.Publisher) (stop func() error) {
	relay := &idemoutbox.Relay{
		Store: store, Publisher: publisher, Lease: time.Hour, Timeout: time.Hour, PollInterval: 5 * time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		Backoff: func(attempt int) time.Duration { return time.Duration(attempt/10) * time.Hour },
	}
	return testkit.Start(t, relay.Run)
}

// someOf is an outbox whose relay sees only these messages.
type someOf struct {
	idemoutbox.Store
	seqs []int64
}

func (s someOf) Fetch(ctx context.Context, scan idemoutbox.Scan) (idemoutbox.Page, error) {
	page, err := s.Store.Fetch(ctx, scan)
	page.Records = slices.DeleteFunc(page.Records, func(rec idemoutbox.Record) bool { return !slices.Contains(s.seqs, rec.Seq) })
	return page, err
}

// park has a relay park the messages, and then holds the lease as "relay".
func park(t *testing.T, outbox *sqlstore.Outbox, cause string, seqs ...int64) {
	require.NoError(t, outbox.Release(t.Context(), "relay"))
	stop := startRelay(t, someOf{outbox, seqs}, idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		return slices.Repeat([]error{idemoutbox.Permanent(errors.New(cause))}, len(msgs))
	}))
	for _, seq := range seqs {
		testkit.Eventually(t, "the message is to be parked", func() bool {
			next, _ := outbox.Parked(t.Context(), seq-1, 1)
			return len(next) == 1 && next[0].Seq == seq
		})
	}
	require.NoError(t, stop())
	held, err := outbox.Acquire(t.Context(), "relay", time.Hour)
	require.NoError(t, err)
	require.True(t, held)
}

// stick has a relay on Kafka park seq 1, and fail ten times with seq 2, behind which seq 3 waits.
func (d *database) stick(t *testing.T, client *kgo.Client) *sqlstore.Outbox {
	_, err := kadm.NewClient(client).CreateTopic(t.Context(), 1, 1, map[string]*string{"max.message.bytes": new("2000")}, "receipts")
	require.NoError(t, err)
	large := make([]byte, 4000) // the publisher tries to compress it, which for a megabyte takes seconds
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	outbox := d.enqueue(t, "events",
		idemoutbox.Message{ID: "paid-8", Topic: "receipts", Key: "order-8", Body: large},
		idemoutbox.Message{ID: "paid-9", Topic: "reciepts", Key: "order-9"},
		idemoutbox.Message{ID: "sent-9", Topic: "receipts", Key: "order-9"})
	startRelay(t, outbox, idemkafka.NewPublisher(client))
	testkit.Eventually(t, "the messages are to be stuck", func() bool {
		stats, _ := outbox.Stats(t.Context())
		for rec, err := range outbox.AllFailing(t.Context()) {
			return err == nil && rec.Attempts == 10 && stats.Parked == 1
		}
		return false
	})
	return outbox
}

func events(n int) (msgs []idemoutbox.Message) {
	for i := range n {
		msgs = append(msgs, idemoutbox.Message{ID: "e" + strconv.Itoa(i+1), Topic: "orders", Key: strconv.Itoa(i), Body: []byte("{}")})
	}
	return msgs
}

func requireStats(t *testing.T, outbox *sqlstore.Outbox, backlog, parked int64) {
	t.Helper()
	stats, err := outbox.Stats(t.Context())
	require.NoError(t, err)
	require.Equal(t, []int64{backlog, parked}, []int64{stats.Backlog, stats.Parked})
}

func TestOutboxStats(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		require.Contains(t, d.run(t, exitFailed, "outbox", "stats").stderr, `"idem migrate outbox" creates`)
		d.migrated(t)
		park(t, d.enqueue(t, "events", events(3)...), "too large", 2)
		d.enqueue(t, "mail", events(1)...)
		stopped := d.store.Outbox("stopped")
		park(t, stopped, "")
		require.NoError(t, stopped.Release(t.Context(), "relay"))

		stats := d.json(t, 0, "outbox", "stats")
		require.Equal(t, []string{"events", "mail", "stopped"}, field(stats, "outbox"))
		require.Equal(t, []string{"3", "1", "0"}, field(stats, "backlog"))
		require.Equal(t, []string{"1", "0", "0"}, field(stats, "parked"))
		require.Equal(t, []string{"true", "false", "false"}, field(stats, "relay_active"))
		require.Positive(t, stats[0]["oldest_age"])
		require.InDelta(t, 3600, stats[0]["lease_left"], 1800)
		require.Nil(t, stats[1]["lease_left"])
		require.Negative(t, stats[2]["lease_left"])
		require.Regexp(t, `^OUTBOX .*\nstopped +0 +0 +- +none for \w+\n$`, d.run(t, 0, "outbox", "stats", "stopped").stdout)

		for _, args := range [][]string{{"stats", "evnets"}, {"parked", "evnets"}, {"retry", "evnets", "--all", "--yes"}} {
			out := d.run(t, exitNotFound, append([]string{"outbox"}, args...)...)
			require.Contains(t, out.stderr, `no outbox "evnets"; the store has ["events" "mail" "stopped"]`)
		}
		require.Len(t, d.json(t, 0, "outbox", "stats"), 3)
	})
}

func TestParkedMessagesAreResolved(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		msgs := events(5)
		msgs[0].Key, msgs[0].Headers, msgs[0].Body = hostile, map[string]string{"h": hostile}, []byte("\xff\x1b")
		outbox := d.migrated(t).enqueue(t, "events", msgs...)
		park(t, outbox, hostile, 1, 2, 3, 5)

		parked := d.json(t, 0, "outbox", "parked", "events", "--body")
		require.Equal(t, []string{"1", "2", "3", "5"}, field(parked, "seq"))
		require.Equal(t, []any{hostile, "/xs=", "{}"}, []any{parked[0]["error"], parked[0]["body_base64"], parked[1]["body"]})
		require.Equal(t, []string{"<nil>", "<nil>"}, field(d.json(t, 0, "outbox", "parked", "events", "--limit", "2"), "body"))
		requireHarmless(t, d.run(t, 0, "outbox", "parked", "events", "--body").stdout)

		requireHarmless(t, d.run(t, exitUsage, "outbox", "discard", "events", "1").stderr)
		require.Contains(t, d.run(t, exitNotFound, "outbox", "discard", "events", "1", "4", "--yes").stderr, "the seq 4")
		requireStats(t, outbox, 5, 4)

		require.Equal(t, "Discarded 1 message.\n", d.run(t, 0, "outbox", "discard", "events", "1", "--yes").stdout)
		require.Equal(t, "Retried 2 messages.\n", d.run(t, 0, "outbox", "retry", "events", "2", "3", "--yes").stdout)
		requireStats(t, outbox, 4, 1)
	})
}

func TestAFailingMessageIsFoundAndDiscardedOnlyByItsSeq(t *testing.T) {
	eachDatabase(t, func(t *testing.T, d *database) {
		_, client := newFakeKafka(t)
		outbox := d.migrated(t).stick(t, client)
		require.Regexp(t, `seq 2 to "reciepts".*UNKNOWN_TOPIC`, requireFindings(t, d.shell, "outbox warning parked", "outbox warning failing"))
		require.Equal(t, []string{"2"}, field(d.json(t, 0, "outbox", "failing", "events"), "seq"))

		discard := func(code int, args ...string) output {
			return d.run(t, code, append([]string{"outbox", "discard", "events", "--yes"}, args...)...)
		}
		require.Contains(t, discard(exitNotFound, "2").stderr, "idem outbox failing")
		discard(exitNotFound, "--failing", "1")
		discard(exitNotFound, "--failing", "2", "3")
		discard(exitUsage, "--failing", "--all")
		discard(0, "--all")
		requireStats(t, outbox, 2, 0)

		require.Equal(t, "Discarded 1 message.\n", discard(0, "--failing", "2").stdout)
		testkit.Eventually(t, "the key is to go on", func() bool {
			stats, err := outbox.Stats(t.Context())
			return err == nil && stats.Backlog == 0
		})
		requireFindings(t, d.shell)
	})
}

func TestAllMeansTheMessagesThatWereShown(t *testing.T) {
	t.Parallel()
	d := newSQLite(t).migrated(t)
	outbox := d.enqueue(t, "events", events(13)...)
	park(t, outbox, "too large", 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12)
	term := d.onTerminal(t, "outbox", "discard", "events", "--all")
	require.True(t, term.awaitQuestion())
	park(t, outbox, "too large", 13)

	screen, code := term.answer("yes\n")
	require.Zero(t, code, screen)
	require.Contains(t, screen, "... and 2 more\nThis deletes 12 messages")
	requireStats(t, outbox, 1, 1)
}
