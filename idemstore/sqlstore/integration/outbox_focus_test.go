package sqlstore_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	. "github.com/idem-go/idem/idemstore/sqlstore"
)

// keyed returns messages of four bytes, whose key is the first letter of their id.
func keyed(ids string) (msgs []idemoutbox.Message) {
	for id := range strings.FieldsSeq(ids) {
		msgs = append(msgs, idemoutbox.Message{ID: id, Topic: "t", Key: id[:1]})
	}
	return msgs
}

func fetch(t *testing.T, outbox *Outbox, scan idemoutbox.Scan) idemoutbox.Page {
	t.Helper()
	page, err := outbox.Fetch(t.Context(), scan)
	require.NoError(t, err)
	require.LessOrEqual(t, len(page.Records), scan.Limit)
	return page
}

func idsOf(page idemoutbox.Page) string {
	var ids []string
	for _, rec := range page.Records {
		ids = append(ids, rec.ID)
	}
	return strings.Join(ids, " ")
}

func fail(t *testing.T, outbox *Outbox, f idemoutbox.Failure, records ...idemoutbox.Record) {
	t.Helper()
	var failures []idemoutbox.Failure
	for _, rec := range records {
		f.Seq = rec.Seq
		failures = append(failures, f)
	}
	_, err := outbox.Acquire(t.Context(), "test", time.Hour)
	require.NoError(t, err)
	require.NoError(t, outbox.Fail(t.Context(), "test", failures))
	require.NoError(t, outbox.Release(t.Context(), "test"))
}

func TestOutboxFetchesRuns(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		outbox := migratedOutbox(t, db, d.dialect)
		commitMessages(t, db, NewOutbox(db, d.dialect, "another"), keyed("a8 a9")...)
		commitMessages(t, db, outbox, keyed("p1 r1 p2 r2 a1 b1 c1 a2 a3 a4 b2 b3 b4 c2")...)
		heads := fetch(t, outbox, idemoutbox.Scan{Limit: 10, MaxBytes: 1000}).Records
		fail(t, outbox, idemoutbox.Failure{Attempts: 1, Park: true}, heads[0])
		fail(t, outbox, idemoutbox.Failure{Attempts: 1}, heads[1])

		for name, c := range map[string]struct {
			scan idemoutbox.Scan
			want string
		}{
			"up to the depth":          {idemoutbox.Scan{Limit: 100, MaxBytes: 1000}, "a1 b1 c1 a2 a3 b2 b3"},
			"blocked keys get no room": {idemoutbox.Scan{Limit: 6, MaxBytes: 1000}, "a1 b1 c1 a2 b2"},
			"half of the bytes":        {idemoutbox.Scan{Limit: 100, MaxBytes: 32}, "a1 b1 c1 a2"},
			"wherever the scan stands": {idemoutbox.Scan{Limit: 100, MaxBytes: 1000, After: math.MaxInt64}, "a1 b1 a2 a3 b2 b3"},
		} {
			c.scan.Focus = &idemoutbox.Focus{Keys: []string{"a", "b", "p", "r", "gone"}, Depth: 3}
			require.Equal(t, c.want, idsOf(fetch(t, outbox, c.scan)), name)
		}
	})
}

func TestOutboxRunHasNoGapAtALargeMessage(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	outbox, msgs := migratedOutbox(t, db, SQLite), keyed("a1 a2 a3 a4")
	msgs[2].Body = make([]byte, 1000)
	commitMessages(t, db, outbox, msgs...)
	scan := idemoutbox.Scan{Limit: 10, MaxBytes: 1000, Focus: &idemoutbox.Focus{Keys: []string{"a"}, Depth: 10}}
	require.Equal(t, "a1 a2", idsOf(fetch(t, outbox, scan)))
}

func TestOutboxFetchesTheMostRunsAtOnce(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		spareSQLite(t, d.dialect)
		db := d.open(t)
		// Under the race detector, SQLite computes for seconds to fetch them.
		outbox, focus := New(db, d.dialect, WithCallTimeout(3*time.Minute)).Outbox(t.Name()), &idemoutbox.Focus{Depth: 100}
		require.NoError(t, outbox.Migrate(t.Context()))
		var msgs []idemoutbox.Message
		for i := range 249 {
			focus.Keys = append(focus.Keys, fmt.Sprint(i))
			msgs = append(msgs, idemoutbox.Message{Topic: "t", Key: fmt.Sprint(i)})
		}
		commitMessages(t, db, outbox, slices.Repeat(msgs, 5)...)
		scan, depth := idemoutbox.Scan{Limit: 1000, MaxBytes: 1 << 20, Focus: focus}, 1
		if d.name == "PostgreSQL" {
			depth = 4
		}
		require.Len(t, fetch(t, outbox, scan).Records, depth*249, "runs where they save time")
		scan.After = math.MaxInt64
		require.Len(t, fetch(t, outbox, scan).Records, 4*249, "runs of keys that the scan has passed")
	})
}

func TestOutboxAddsRecentFailuresToEachPage(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		outbox := migratedOutbox(t, db, d.dialect)
		commitMessages(t, db, outbox, keyed("n1 p1 w1 a1 b1 c1 d1 h1")...)
		all := fetch(t, outbox, idemoutbox.Scan{Limit: 10, MaxBytes: 1000}).Records
		fail(t, outbox, idemoutbox.Failure{Attempts: 1, Park: true}, all[1])
		fail(t, outbox, idemoutbox.Failure{Attempts: 1, Backoff: time.Hour}, all[2])
		fail(t, outbox, idemoutbox.Failure{Attempts: 2}, all[3:7]...)
		fail(t, outbox, idemoutbox.Failure{Attempts: 1}, all[7])

		scan := idemoutbox.Scan{Retries: true, Limit: 2, MaxBytes: 1000, Focus: &idemoutbox.Focus{}}
		for _, rec := range all {
			scan.Focus.Seqs = append(scan.Focus.Seqs, rec.Seq)
		}
		var others []string
		for more := true; more; more = scan.After != 0 {
			page := fetch(t, outbox, scan)
			rest, found := strings.CutSuffix(idsOf(page), "h1")
			require.True(t, found, "the page is %s", rest)
			others, scan.After = append(others, strings.Fields(rest)...), page.Next
		}
		require.ElementsMatch(t, []string{"a1", "b1", "c1", "d1"}, others)
	})
}

// withholding is a wrapper that delays the message a2. It ends the test at its fifth page.
type withholding struct {
	idemoutbox.Store
	pages int
	stop  func()
}

func (w *withholding) Fetch(ctx context.Context, scan idemoutbox.Scan) (idemoutbox.Page, error) {
	page, err := w.Store.Fetch(ctx, scan)
	if len(page.Records) > 0 {
		if w.pages++; w.pages == 5 {
			w.stop()
		}
	}
	page.Records = slices.DeleteFunc(page.Records, func(rec idemoutbox.Record) bool { return rec.ID == "a2" })
	return page, err
}

func TestOutboxKeyWaitsForAMessageThatAWrapperWithholds(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	outbox := migratedOutbox(t, db, SQLite)
	commitMessages(t, db, outbox, keyed("a1 a2 a3 a4")...)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var published []idemoutbox.Message
	publish := func(_ context.Context, msgs []idemoutbox.Message) []error {
		published = append(published, msgs...)
		return make([]error, len(msgs))
	}
	relay := &idemoutbox.Relay{Store: &withholding{Store: outbox, stop: stop}, Publisher: idemoutbox.PublisherFunc(publish), PollInterval: 10 * time.Millisecond}
	relay.Lease, relay.Timeout = time.Hour, time.Hour
	require.NoError(t, relay.Run(ctx))
	require.Len(t, published, 1)
	require.Equal(t, "a1", published[0].ID)
}

func TestOutboxNewKeyDoesNotWaitForAScanOfBlockedOnes(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		outbox := migratedOutbox(t, db, d.dialect)
		blocked := keyed("p1")
		for i := range 100 {
			blocked = append(blocked, idemoutbox.Message{Topic: "t", Key: fmt.Sprint(i)})
		}
		commitMessages(t, db, outbox, slices.Repeat(blocked, 2)...)
		fail(t, outbox, idemoutbox.Failure{Attempts: 1, Park: true}, fetch(t, outbox, idemoutbox.Scan{Limit: 1000, MaxBytes: 1 << 20}).Records...)
		commitMessages(t, db, outbox, keyed("n1 a1 a2 a3 a4 a5 p3 n2")...)

		scan := idemoutbox.Scan{Limit: 20, MaxBytes: 1000, Focus: &idemoutbox.Focus{Keys: []string{"a"}, Depth: 2}}
		for range 5 {
			page := fetch(t, outbox, scan)
			require.Equal(t, "n1 a1 a2 n2", idsOf(page))
			scan.After = page.Next
		}
	})
}
