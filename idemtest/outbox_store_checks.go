package idemtest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

var outboxChecks = []struct {
	name string
	run  func(*outboxTest)
}{
	{"a message is stored unchanged", (*outboxTest).unchanged},
	{"a made id never changes", (*outboxTest).madeID},
	{"a rollback enqueues nothing", (*outboxTest).rollback},
	{"a refusal writes nothing and leaves the transaction usable", (*outboxTest).refusal},
	{"a key yields one message at a time", (*outboxTest).order},
	{"a run is the start of a key that is not blocked", (*outboxTest).runs},
	{"a scan visits each key once", (*outboxTest).pages},
	{"a page is bounded in bytes", (*outboxTest).pageBytes},
	{"an open transaction is neither awaited nor skipped", (*outboxTest).lateCommit},
	{"a seq is never reused", (*outboxTest).seqReuse},
	{"a failure delays only its key", (*outboxTest).failure},
	{"parked messages are listed, retried and discarded", (*outboxTest).parking},
	{"the age is that of the oldest message", (*outboxTest).age},
	{"outboxes are apart", (*outboxTest).names},
	{"a lease is renewed, released and expires", (*outboxTest).lease},
	{"one of many contenders gets the lease", (*outboxTest).contention},
	{"a former holder records no failure", (*outboxTest).fencing},
	{"relays publish everything in order", (*outboxTest).relays},
}

func (o *outboxTest) unchanged() {
	const text = `'); -- "ü" 💶 \ ? $1 @id {now} <&> ` + "\n\t "
	allBytes := make([]byte, 256)
	for i := range allBytes {
		allBytes[i] = byte(i)
	}
	msgs := []idemoutbox.Message{
		{ID: text, Topic: text, Key: text, Headers: map[string]string{text: text, "empty": ""}, Body: allBytes},
		{ID: "007", Topic: "1e3"},
		{ID: "empty", Topic: "t", Body: []byte{}},
		{ID: strings.Repeat("i", idemoutbox.MaxIDSize), Topic: strings.Repeat("t", idemoutbox.MaxTopicSize), Key: strings.Repeat("k", idemoutbox.MaxKeySize)},
		{ID: "i", Topic: "t", Body: make([]byte, idemoutbox.DefaultMaxSize-2)},
	}
	o.commit(msgs)
	for i, got := range o.expect(scanNew, text, "007", "empty", msgs[3].ID, "i") {
		want := msgs[i]
		if got.Topic != want.Topic || got.Key != want.Key || !maps.Equal(got.Headers, want.Headers) || !bytes.Equal(got.Body, want.Body) {
			o.Fatalf("Fetch returned %.300q; want %.300q", got.Message, want)
		}
	}
}

func (o *outboxTest) madeID() {
	o.commit(keyed("", ""))
	records := o.fetch(scanNew).Records
	if len(records) != 2 || records[0].ID == "" || records[0].ID == records[1].ID {
		o.Fatalf("Fetch returned %+v; want two messages with different ids", records)
	}
	o.fail(idemoutbox.Failure{}, records...)
	o.expect(scanRetries, records[0].ID, records[1].ID)
}

func (o *outboxTest) rollback() {
	failed := errors.New("the work failed")
	err := o.InTx(o.ctx, func(enqueue EnqueueFunc) error {
		o.must("Enqueue", enqueue(keyed("a/1")...))
		return failed
	})
	if !errors.Is(err, failed) {
		o.Fatalf("InTx returned %v; want the error of the work", err)
	}
	o.expect(scanNew)
}

func (o *outboxTest) refusal() {
	valid := slices.Repeat(keyed("refused/1"), 300) // more than one INSERT
	o.must("InTx", o.InTx(o.ctx, func(enqueue EnqueueFunc) error {
		for _, invalid := range []idemoutbox.Message{
			{},
			{Topic: "a\x00"},
			{Topic: "t", ID: "\xff"},
			{Topic: "t", Key: strings.Repeat("k", idemoutbox.MaxKeySize+1)},
			{Topic: "t", Headers: map[string]string{"name": "\xff"}},
			{Topic: "t", Body: make([]byte, idemoutbox.DefaultMaxSize)},
		} {
			if err := enqueue(append(valid, invalid)...); !errors.Is(err, idemoutbox.ErrInvalid) {
				o.Errorf("Enqueue of %.20q returned %v; want ErrInvalid", invalid, err)
			}
		}
		return errors.Join(enqueue(), enqueue(keyed("a/1")...))
	}))
	o.expect(scanNew, "a/1")
}

func (o *outboxTest) order() {
	o.commit(keyed("a/3", "a/2", "A/1", "a /1", "/1", "/2"))
	o.commit(keyed("A/2", "a/1"))
	o.delete(o.expect(scanNew, "a/3", "A/1", "a /1", "/1", "/2")...)
	o.delete(o.expect(scanNew, "a/2", "A/2")...)
	o.delete(o.expect(scanNew, "a/1")...)
	o.expect(scanNew)
}

func (o *outboxTest) runs() {
	o.commit(keyed("a/1", "b/1", "c/1", "a/2", "b/2", "c/2", "a/3", "a/4"))
	records := o.expect(scanNew, "a/1", "b/1", "c/1")
	o.fail(idemoutbox.Failure{Backoff: long}, records[1])
	o.fail(idemoutbox.Failure{Park: true}, records[2])

	scan := scanNew
	scan.Focus = &idemoutbox.Focus{Keys: []string{"a", "b", "c", "d"}, Depth: 3}
	run := o.fetch(scan).Records
	depth := min(max(len(run), 1), 3) // a Store may ignore the focus
	o.compareIDs("Fetch", run, []string{"a/1", "a/2", "a/3"}[:depth])
}

func (o *outboxTest) pages() {
	page := ifShort(100, 1000) // the larger one takes several statements
	keys := page + page/10
	var ids []string
	for i := range 2 * keys {
		ids = append(ids, fmt.Sprint(i%keys, "/", i/keys))
	}
	o.commit(keyed(ids...))

	first := o.scanAll(scanNew, page)
	o.compareIDs("a scan", first, ids[:keys])
	o.fail(idemoutbox.Failure{}, first...)
	o.compareIDs("a scan of retries", o.scanAll(scanRetries, 3*page/10), ids[:keys])
	// The only key that can go on is found among pages of keys that wait.
	o.delete(first[0])
	o.compareIDs("a scan", o.scanAll(scanNew, page/10), ids[keys:keys+1])
	o.delete(first...)
	o.expectStats(int64(keys), 0)
}

// scanAll returns the records of all pages, oldest first.
func (o *outboxTest) scanAll(scan idemoutbox.Scan, limit int) (records []idemoutbox.Record) {
	o.Helper()
	scan.Limit = limit
	for {
		page := o.fetch(scan)
		if len(page.Records) > limit {
			o.Fatalf("Fetch returned %d messages; the limit was %d", len(page.Records), limit)
		}
		records = append(records, page.Records...)
		if page.Next == 0 {
			slices.SortFunc(records, func(a, b idemoutbox.Record) int { return cmp.Compare(a.Seq, b.Seq) })
			return records
		}
		scan.After = page.Next
	}
}

func (o *outboxTest) pageBytes() {
	ids := []string{"a/1", "b/1", "c/1"}
	o.commit(keyed(ids...))
	tiny := idemoutbox.Scan{Limit: 10, MaxBytes: 1}
	if n := len(o.fetch(tiny).Records); n != 1 {
		o.Fatalf("Fetch with MaxBytes 1 returned %d messages; want 1", n)
	}
	o.compareIDs("a scan", o.scanAll(tiny, 10), ids)
}

func (o *outboxTest) lateCommit() {
	if o.SingleWriter {
		o.Skip("transactions can't overlap")
	}
	o.must("InTx", o.InTx(o.ctx, func(enqueue EnqueueFunc) error {
		o.must("Enqueue", enqueue(keyed("early/1")...))
		o.commit(keyed("a/1", "b/1", "c/1"))
		o.must("Enqueue", enqueue(keyed("late/1")...))

		records := o.expect(scanNew, "a/1", "b/1", "c/1")
		o.fail(idemoutbox.Failure{Park: true}, records...)
		o.retry(2, records[:2]...)
		o.discard(1, records...)
		o.delete(records...)
		o.expectStats(0, 0)
		return nil
	}))
	o.expect(scanNew, "early/1", "late/1")
}

func (o *outboxTest) seqReuse() {
	o.commit(keyed("a/1"))
	old := o.expect(scanNew, "a/1")
	o.delete(old...)
	o.commit(keyed("a/2"))
	o.delete(old...) // by a relay that has outlived its lease
	o.expect(scanNew, "a/2")
}

func (o *outboxTest) failure() {
	o.commit(keyed("a/1", "/1", "b/1", "c/1", "a/2", "b/2"))
	records := o.expect(scanNew, "a/1", "/1", "b/1", "c/1")
	o.fail(idemoutbox.Failure{Backoff: long, Error: strings.Repeat("\x00\xff💶", 20_000)}, records[:2]...)
	o.fail(idemoutbox.Failure{Backoff: short, Error: "it's down"}, records[2])
	o.commit(keyed("/2"))

	o.await("the backoff is over", func() bool { return len(o.fetch(scanRetries).Records) > 0 })
	o.expect(scanNew, "c/1", "/2")
	due := o.expect(scanRetries, "b/1")[0]
	if due.Attempts != 1 || due.LastError != "it's down" {
		o.Fatalf("Fetch returned %+v; want the attempts and the error given to Fail", due)
	}
	o.delete(due)
	o.expect(scanNew, "c/1", "b/2", "/2")
	o.expectStats(6, 0)
}

func (o *outboxTest) parking() {
	o.commit(keyed("a/1", "b/1", "c/1", "a/2", "b/2"))
	records := o.expect(scanNew, "a/1", "b/1", "c/1")
	a, b, c := records[0], records[1], records[2]
	o.fail(idemoutbox.Failure{Park: true, Error: "too large"}, a, b)
	o.expect(scanNew, "c/1")
	o.expect(scanRetries)
	o.expectStats(5, 2)

	if got := o.expectParked(0, 1, "a/1")[0].LastError; got != "too large" {
		o.Fatalf("Parked returned the error %q; want the one given to Fail", got)
	}
	o.expectParked(a.Seq, 10, "b/1")

	o.retry(0)
	o.discard(0)
	o.retry(1, a, c)
	o.discard(1, a, b, c)
	o.expectParked(0, 10)
	o.expect(scanRetries, "a/1")
	o.expect(scanNew, "c/1", "b/2")
}

func (o *outboxTest) age() {
	if age := o.expectStats(0, 0).OldestAge; age != 0 {
		o.Fatalf("an empty outbox has the age %v", age)
	}
	start := time.Now()
	o.commit(keyed("a/1"))
	o.await("the message has aged", func() bool { return o.expect(scanNew, "a/1")[0].Age >= short })
	o.commit(keyed("b/1"))
	if age := o.expectStats(2, 0).OldestAge; age < short || age > time.Since(start)+time.Second {
		o.Fatalf("OldestAge is %v; want %v to %v", age, short, time.Since(start))
	}
}

func (o *outboxTest) names() {
	o.commit(keyed("a/1", "b/1"))
	records := o.expect(scanNew, "a/1", "b/1")
	o.fail(idemoutbox.Failure{Park: true}, records[0])
	o.fail(idemoutbox.Failure{}, records[1])

	for _, name := range []string{strings.ToLower(o.Store.Name()), o.Store.Name() + " "} {
		other := o.named(name)
		other.acquire("other", long, true)
		other.commit(keyed("a/2", "b/2"))
		other.expect(scanNew, "a/2", "b/2")
		other.expect(scanRetries)
		other.expectParked(0, 10)
		other.retry(0, records...)
		other.discard(0, records...)
	}
	o.expectStats(2, 1)
}

func (o *outboxTest) lease() {
	o.acquire("a", long, true)
	o.acquire("a", long, true)
	o.must("Release", o.Store.Release(o.ctx, "b"))
	o.acquire("b", long, false)
	o.must("Release", o.Store.Release(o.ctx, "a"))
	o.acquire("b", long, true)

	o.acquire("b", short, true)
	o.await("the lease has expired", func() bool {
		held, err := o.Store.Acquire(o.ctx, "a", long)
		o.must("Acquire", err)
		return held
	})
	o.acquire("b", long, false)
}

func (o *outboxTest) contention() {
	const contenders = 6
	var holders atomic.Int32
	errs := make(chan error, contenders)
	for i := range contenders {
		go func() {
			held, err := o.Store.Acquire(o.ctx, fmt.Sprint(i), long)
			if held {
				holders.Add(1)
			}
			errs <- err
		}()
	}
	for range contenders {
		o.must("Acquire", <-errs)
	}
	if n := holders.Load(); n != 1 {
		o.Fatalf("%d contenders got the lease; want 1", n)
	}
}

func (o *outboxTest) fencing() {
	o.commit(keyed("a/1"))
	o.acquire("old", long, true)
	rec := o.expect(scanNew, "a/1")[0]
	o.must("Release", o.Store.Release(o.ctx, "old"))
	o.acquire("new", long, true)
	o.must("Fail", o.Store.Fail(o.ctx, "old", []idemoutbox.Failure{{Seq: rec.Seq, Attempts: 1, Park: true}}))
	o.expect(scanNew, "a/1")
}

func (o *outboxTest) relays() {
	broker := &flakyBroker{arrived: map[string][]string{}}
	relay := &idemoutbox.Relay{
		Store: o.Store,
		Publisher: idemoutbox.PublisherFunc(func(ctx context.Context, msgs []idemoutbox.Message) []error {
			// With a pool of one connection this succeeds only if the relay holds none.
			if _, err := o.Admin.Stats(ctx); err != nil {
				return slices.Repeat([]error{err}, len(msgs))
			}
			return broker.publish(msgs)
		}),
		PollInterval: short / 2,
		Backoff:      func(int) time.Duration { return 0 },
		Logger:       slog.New(slog.DiscardHandler),
	}
	start := func() (stop func()) {
		ctx, cancel := context.WithCancel(o.ctx)
		done := make(chan error, 1)
		go func() { done <- relay.Run(ctx) }()
		return sync.OnceFunc(func() {
			cancel()
			o.must("Run", <-done)
		})
	}

	want := map[string][]string{}
	stop := start()
	defer func() { stop() }()
	for round := range 10 {
		msgs := keyed(fmt.Sprint("a/", round), fmt.Sprint("b/", round), fmt.Sprint("c/", round))
		o.commit(msgs)
		for _, m := range msgs {
			want[m.Key] = append(want[m.Key], m.ID)
		}
		if round%4 == 3 { // a rolling deployment
			stopOld := stop
			stop = start()
			stopOld()
		}
	}
	o.await("the outbox is empty", func() bool {
		stats, err := o.Admin.Stats(o.ctx)
		return err == nil && stats.Backlog == 0
	})
	stop()
	if !maps.EqualFunc(broker.arrived, want, slices.Equal) {
		o.Fatalf("the messages arrived as %q; want %q", broker.arrived, want)
	}
}

// flakyBroker fails every fourth message, and keeps the first arrivals of each key.
type flakyBroker struct {
	mu       sync.Mutex
	attempts int
	arrived  map[string][]string
}

func (b *flakyBroker) publish(msgs []idemoutbox.Message) []error {
	b.mu.Lock()
	defer b.mu.Unlock()
	errs := make([]error, len(msgs))
	for i, m := range msgs {
		b.attempts++
		if b.attempts%4 == 0 {
			errs[i] = errors.New("the broker is busy")
		} else if !slices.Contains(b.arrived[m.Key], m.ID) {
			b.arrived[m.Key] = append(b.arrived[m.Key], m.ID)
		}
	}
	return errs
}
