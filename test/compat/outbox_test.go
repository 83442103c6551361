package compat

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

type outbox interface {
	idemoutbox.Store
	idemoutbox.Admin
	Migrate(context.Context) error
}

// outboxDump is the outbox's tables as a release created and filled them.
type outboxDump struct {
	WrittenAt    time.Time
	Schema       string
	Rows, Leases []string
}

const outboxColumns = "outbox, id, topic, msg_key, headers, body, size, lane, created_at, state, attempts, retry_at, last_error"

// Each key is named after the state of its first message.
var outboxKeys = []string{"pending", "due", "backing off", "parked", ""}

func outboxMessage(key, number string) idemoutbox.Message {
	return idemoutbox.Message{ID: key + number, Topic: "billed ż", Key: key, Headers: map[string]string{"note": `"ż" <\>`}, Body: []byte("\x00\xff'\\")}
}

func TestOutbox(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		record := func(t *testing.T) outboxDump { return open(t).recordOutbox(t) }
		withFixture(t, "outbox-"+name, record, func(t *testing.T, dump outboxDump) {
			t.Run("as it is", func(t *testing.T) { open(t).loadOutbox(t, dump).checkOutbox(t, dump.WrittenAt) })
			t.Run("after Migrate", func(t *testing.T) {
				d := open(t).loadOutbox(t, dump)
				require.NoError(t, d.outbox.Migrate(t.Context()))
				d.checkOutbox(t, dump.WrittenAt)
			})
		})
	})
}

// writeOutbox stores a message in each state. seqOf returns the Seq of a key's first message.
func (d database) writeOutbox(t *testing.T, seqOf func(key string) int64) {
	require.NoError(t, d.outbox.Migrate(t.Context()))
	for _, key := range outboxKeys {
		d.enqueue(outboxMessage(key, "1"))
	}
	d.enqueue(outboxMessage("parked", "2"))
	won, err := d.outbox.Acquire(t.Context(), "released relay", keep)
	require.NoError(t, err)
	require.True(t, won)
	require.NoError(t, d.outbox.Fail(t.Context(), "released relay", []idemoutbox.Failure{
		{Seq: seqOf("due"), Attempts: 2, Error: "timeout", Backoff: time.Millisecond},
		{Seq: seqOf("backing off"), Attempts: 9, Error: "timeout", Backoff: keep},
		{Seq: seqOf("parked"), Attempts: 3, Error: "too large ż", Park: true},
	}))
}

func (d database) recordOutbox(t *testing.T) outboxDump {
	d.writeOutbox(t, func(key string) int64 { return int64(slices.Index(outboxKeys, key) + 1) })
	return outboxDump{
		WrittenAt: time.Now().UTC(), Schema: d.outboxSchema,
		Rows:   d.texts(t, "SELECT "+d.spell(outboxColumns)+" FROM idem_outbox ORDER BY seq"),
		Leases: d.texts(t, "SELECT "+d.spell("outbox, token, expires_at")+" FROM idem_outbox_leases"),
	}
}

// loadOutbox lets the table number the rows, as it did for the release.
func (d database) loadOutbox(t *testing.T, dump outboxDump) database {
	for statement := range strings.SplitSeq(strings.TrimSpace(dump.Schema), ";\n") {
		_, err := d.db.Exec(statement)
		require.NoError(t, err)
	}
	d.insert(t, "idem_outbox ("+outboxColumns+")", dump.Rows)
	d.insert(t, "idem_outbox_leases", dump.Leases)
	return d
}

func (d database) checkOutbox(t *testing.T, writtenAt time.Time) {
	ctx := t.Context()
	stats, err := d.outbox.Stats(ctx)
	require.NoError(t, err)
	require.Equal(t, []int64{6, 1}, []int64{stats.Backlog, stats.Parked})
	require.InDelta(t, max(0, time.Since(writtenAt).Minutes()), max(0, stats.OldestAge.Minutes()), 10)

	parked, err := d.outbox.Parked(ctx, 0, 10)
	require.NoError(t, err)
	require.Len(t, parked, 1)
	require.Equal(t, outboxMessage("parked", "1"), parked[0].Message)
	require.Equal(t, 3, parked[0].Attempts)
	require.Equal(t, "too large ż", parked[0].LastError)

	won, err := d.outbox.Acquire(ctx, "new relay", time.Minute)
	require.NoError(t, err)
	require.False(t, won, "the release's relay still has the lease")
	require.NoError(t, d.outbox.Release(ctx, "released relay"))

	// Today's messages queue up behind the release's.
	for _, key := range []string{"pending", "due", "backing off", "parked"} {
		d.enqueue(outboxMessage(key, "3"))
	}
	require.Equal(t, map[string]string{"pending": "13", "due": "13", "": "1"}, d.relayUntil(t, 5))
	_, err = d.outbox.Retry(ctx, parked[0].Seq)
	require.NoError(t, err)
	require.Equal(t, map[string]string{"parked": "123"}, d.relayUntil(t, 2))
}

// relayUntil publishes down to that backlog, and returns the numbers of each key's messages.
func (d database) relayUntil(t *testing.T, backlog int64) map[string]string {
	published := make(chan idemoutbox.Message, 100)
	publish := func(_ context.Context, msgs []idemoutbox.Message) []error {
		for _, m := range msgs {
			published <- m
		}
		return make([]error, len(msgs))
	}
	relay := &idemoutbox.Relay{Store: d.outbox, Publisher: idemoutbox.PublisherFunc(publish), Logger: slog.New(slog.DiscardHandler)}
	ctx, stop := context.WithCancel(t.Context())
	go func() {
		defer close(published)
		assert.NoError(t, relay.Run(ctx))
	}()
	testkit.Eventually(t, "the relay is to publish", func() bool {
		stats, err := d.outbox.Stats(t.Context())
		return err == nil && stats.Backlog <= backlog
	})
	stop()

	numbers := make(map[string]string)
	for m := range published {
		number := strings.TrimPrefix(m.ID, m.Key)
		assert.Equal(t, outboxMessage(m.Key, number), m)
		numbers[m.Key] += number
	}
	return numbers
}
