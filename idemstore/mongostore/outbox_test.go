package mongostore_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
)

// commitEvents enqueues an event for each key.
func (a *app) commitEvents(keys ...string) {
	for keys := range slices.Chunk(keys, 2000) {
		msgs := make([]idemoutbox.Message, len(keys))
		for i, key := range keys {
			msgs[i] = idemoutbox.Message{Topic: "paid", Key: key}
		}
		require.NoError(a.t, a.withTransaction(a.t.Context(), func(ctx context.Context) error { return a.outbox.Enqueue(ctx, msgs...) }))
	}
}

func (a *app) fetch(scan idemoutbox.Scan) []idemoutbox.Record {
	page, err := a.outbox.Fetch(a.t.Context(), scan)
	require.NoError(a.t, err)
	return page.Records
}

func (a *app) failEvent(failure idemoutbox.Failure) {
	_, err := a.outbox.Acquire(a.t.Context(), "$relay", long)
	require.NoError(a.t, errors.Join(err, a.outbox.Fail(a.t.Context(), "$relay", []idemoutbox.Failure{failure})))
}

var everything = idemoutbox.Scan{Limit: 1000, MaxBytes: 1 << 30}

func TestEnqueueNeedsTheTransactionOfItsClient(t *testing.T) {
	t.Parallel()
	a, ctx := newApp(t), t.Context()
	other := a.replica(a.node.URL(), options.Client())
	assert.ErrorIs(t, a.enqueue(ctx), idemoutbox.ErrNoTransaction)
	assert.ErrorIs(t, a.db.Client().UseSession(ctx, a.enqueue), idemoutbox.ErrNoTransaction)
	assert.ErrorIs(t, a.run(ctx, "k", other.enqueue), idemoutbox.ErrNoTransaction)
	a.requireCounts(0, 0, 0)
}

func TestARefusedEnqueueFailsWorkThatIgnoresIt(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	for want, misuse := range map[string]func(context.Context){
		"another session": func(ctx context.Context) { _ = a.withTransaction(ctx, a.enqueue) },
		"or none":         func(ctx context.Context) { _ = a.enqueue(mongo.NewSessionContext(ctx, nil)) },
		"under a ClaimFirst": func(ctx context.Context) {
			_, _ = (&idemstore.ClaimFirst{Store: idemstore.NewMemory()}).Run(ctx, claimOf("call"), long, func(ctx context.Context) ([]byte, error) { return nil, a.enqueue(ctx) })
		},
	} {
		assert.ErrorContains(t, a.run(t.Context(), "k", func(ctx context.Context) error { misuse(ctx); return a.pay(ctx) }), want)
	}
	a.requireCounts(0, 0, 0)

	_, err := (&idemstore.ClaimFirst{Store: idemstore.NewMemory()}).Run(t.Context(), claimOf("around"), long, func(ctx context.Context) ([]byte, error) {
		return a.runWithoutID(ctx, func(ctx context.Context) error {
			assert.ErrorIs(t, a.outbox.Enqueue(ctx, idemoutbox.Message{}), idemoutbox.ErrInvalid)
			return a.enqueue(ctx)
		})
	})
	require.NoError(t, err)
	a.requireCounts(0, 0, 1)
}

func TestPrivileges(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	keyFile := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(keyFile, []byte("madeUpKey"), 0o600))
	node := mongotest.StartReplicaSet(t, send, "--auth", "--keyFile", keyFile)
	node.Must(t, send, `{"createUser": "root", "pwd": "secret", "roles": ["root"]}`)
	as := func(user string) string {
		return "mongodb://" + user + ":secret@" + node.Addr + "/?directConnection=true"
	}
	for _, command := range []string{
		`{"createUser": "service", "pwd": "secret", "roles": [{"role": "readWrite", "db": "shop"}]}`,
		`{"createRole": "claims", "roles": [], "privileges": [{"resource": {"db": "shop", "collection": "idem_claims"}, "actions": ["find", "insert", "update"]}]}`,
		`{"createUser": "narrow", "pwd": "secret", "roles": ["claims"]}`,
	} {
		_, err := send(t.Context(), as("root"), command)
		require.NoError(t, err)
	}
	a := (&app{t: t}).open(as("service"), "shop", options.Client()).migrated()
	require.NoError(t, a.inbox(a.enqueue)("first"))
	assert.Len(t, a.fetch(everything), 1)

	narrow := a.replica(as("narrow"), options.Client())
	for _, result := range []error{nil, errWork} {
		err := narrow.inbox(func(ctx context.Context) error { _ = narrow.enqueue(ctx); return result })("second")
		assert.ErrorContains(t, err, "not authorized")
		assert.True(t, idem.IsTransient(err), err)
	}
	a.requireCounts(1, 0, 1)
}

func TestARunIsBoundedAndHasNoGap(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.commitEvents("a", "b", "c", "a", "b", "c", "a", "b", "c", "a")
	run := func(limit, maxBytes, depth int) (got []string) {
		for _, rec := range a.fetch(idemoutbox.Scan{Limit: limit, MaxBytes: maxBytes, Focus: &idemoutbox.Focus{Keys: []string{"a", "b"}, Depth: depth}}) {
			got = append(got, fmt.Sprint(rec.Key, rec.Position))
		}
		return got
	}
	first := a.fetch(everything)[0]
	assert.Equal(t, []string{"a0", "b0", "c0", "a1", "b1", "a2", "b2"}, run(100, 1<<20, 3))
	assert.Equal(t, []string{"a0", "b0", "c0", "a1"}, run(4, 1<<20, 3))
	assert.Equal(t, []string{"a0", "b0", "c0", "a1", "b1"}, run(100, 5*first.Size(), 3))

	second := a.fetch(idemoutbox.Scan{Limit: 4, MaxBytes: 1 << 20, Focus: &idemoutbox.Focus{Keys: []string{"a"}, Depth: 2}})[3]
	a.failEvent(idemoutbox.Failure{Seq: second.Seq, Attempts: 1, Backoff: long}) // before the first is deleted
	assert.Equal(t, []string{"a0", "b0", "c0", "b1", "b2"}, run(100, 1<<20, 3))
}

func TestABusyKeyDoesNotWaitForTheScan(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.commitEvents("busy", "busy", "busy")
	scan := everything
	scan.After, scan.Focus = math.MaxInt64, &idemoutbox.Focus{Keys: []string{"busy"}, Depth: 2}
	assert.Len(t, a.fetch(scan), 2)

	a.commitEvents("a", "b", "c", "d")
	scan.After, scan.Limit = 1, 4
	isSecond := func(rec idemoutbox.Record) bool { return rec.Position == 1 }
	assert.True(t, slices.ContainsFunc(a.fetch(scan), isSecond), "the other keys could fill the page, but leave room for the run")
}

func TestEnqueueHasTheCallTimeoutOfTheStore(t *testing.T) {
	t.Parallel()
	var deadline time.Time
	monitor := &event.CommandMonitor{Started: func(ctx context.Context, e *event.CommandStartedEvent) {
		if collection, _ := e.Command.Lookup("update").StringValueOK(); collection == "idem_outbox" {
			deadline, _ = ctx.Deadline()
		}
	}}
	a := newApp(t)
	a = a.replica(a.node.URL(), options.Client().SetMonitor(monitor), mongostore.WithCallTimeout(long))
	began := time.Now()
	require.NoError(t, a.run(t.Context(), "k", a.enqueue))
	assert.WithinRange(t, deadline, began.Add(long), time.Now().Add(long))
}

func TestAnEventLeavesRoomForItsError(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	outbox := mongostore.NewOutbox(a.db, "events", idemoutbox.WithMaxSize(1<<30))
	err := a.run(t.Context(), "k", func(ctx context.Context) error {
		return outbox.Enqueue(ctx, idemoutbox.Message{ID: "i", Topic: "t", Body: make([]byte, 15<<20)})
	})
	assert.ErrorIs(t, err, idemoutbox.ErrInvalid)
	assert.ErrorContains(t, err, "15728642 bytes")
}

func TestAPageCostsTheSameBesideALargeBacklog(t *testing.T) {
	t.Parallel()
	large := testkit.ByTier(5000, 5000, 100_000)
	for name, keys := range map[string]int{"few keys": 16, "many keys": large} {
		reads := func(events int) (n int) {
			a, ctx := newApp(t), t.Context()
			all := make([]string, events)
			for i := range all {
				all[i] = fmt.Sprint(i % keys)
			}
			a.commitEvents(all...)
			require.NoError(t, a.db.RunCommand(ctx, bson.M{"profile": 2}).Err())
			page := a.fetch(idemoutbox.Scan{Limit: 200, MaxBytes: 1 << 20, Focus: &idemoutbox.Focus{Keys: all[:16], Depth: 20}})
			require.Len(t, page, 200)
			require.Empty(t, a.fetch(idemoutbox.Scan{Limit: 100, MaxBytes: 1 << 20, Retries: true}))
			var seqs []int64
			for _, rec := range page {
				seqs = append(seqs, rec.Seq)
			}
			require.NoError(t, a.outbox.Delete(ctx, seqs))
			cursor, err := a.db.Collection("system.profile").Find(ctx, bson.M{"ns": a.db.Name() + ".idem_outbox"})
			require.NoError(t, err)
			var profile []struct{ KeysExamined, DocsExamined int }
			require.NoError(t, cursor.All(ctx, &profile))
			for _, p := range profile {
				n += p.KeysExamined + p.DocsExamined
			}
			return n
		}
		beside1000, besideLarge := reads(1000), reads(large)
		t.Logf("%s: %d reads beside 1,000 events, and %d beside %d", name, beside1000, besideLarge, large)
		assert.InEpsilon(t, beside1000, besideLarge, 0.2, name)
	}
}

func TestAnEventThatWasEditedWronglyIsCorrupt(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.commitEvents("a", "b")
	_, err := a.db.Collection("idem_outbox").UpdateOne(t.Context(), bson.M{"key": "a"}, bson.M{"$set": bson.M{"headers": "wrong"}})
	require.NoError(t, err)
	records := a.fetch(everything)
	require.Len(t, records, 2)
	assert.ErrorContains(t, records[0].Corrupt, "headers")
	assert.Equal(t, "a", records[0].Key)
	assert.NoError(t, records[1].Corrupt)
}

func TestTheRelayNamesMigrate(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, mongotest.Shared(t, send))
	a.commitEvents("a")
	_, err := a.outbox.Fetch(t.Context(), everything)
	assert.ErrorContains(t, err, "Outbox.Migrate")
}

func TestACommitWakesTheRelay(t *testing.T) {
	t.Parallel()
	a, published := newApp(t), make(chan struct{})
	outbox := mongostore.NewOutbox(a.db, testkit.Name())
	relay := &idemoutbox.Relay{Store: outbox, PollInterval: long, Lease: 10 * long, Logger: quiet, Publisher: idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		close(published)
		return make([]error, len(msgs))
	})}
	testkit.Start(t, relay.Run)
	testkit.Eventually(t, "the relay has polled", func() bool {
		return slices.ContainsFunc(a.commands.Items(), func(command string) bool { return strings.HasPrefix(command, "aggregate") })
	})
	require.NoError(t, a.run(t.Context(), "k", func(ctx context.Context) error { return outbox.Enqueue(ctx, idemoutbox.Message{Topic: "paid"}) }))
	testkit.Receive(t, "the event", published)
}

func TestAllFailingListsWhatTheRelayRetries(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.commitEvents(make([]string, 103)...)
	records := a.fetch(everything)
	a.failEvent(idemoutbox.Failure{Seq: records[0].Seq, Attempts: 1, Park: true})
	var want, got []idemoutbox.Failure
	for _, rec := range records[2:] {
		want = append(want, idemoutbox.Failure{Seq: rec.Seq, Attempts: 1, Error: "no such topic"})
	}
	require.NoError(t, a.outbox.Fail(t.Context(), "$relay", want))
	for rec, err := range a.outbox.AllFailing(t.Context()) {
		require.NoError(t, err)
		got = append(got, idemoutbox.Failure{Seq: rec.Seq, Attempts: rec.Attempts, Error: rec.LastError})
	}
	assert.Equal(t, want, got)

	require.NoError(t, a.db.Client().Disconnect(t.Context()))
	var last error
	for _, err := range a.outbox.AllFailing(t.Context()) {
		last = err
	}
	assert.ErrorIs(t, last, mongo.ErrClientDisconnected)
}
