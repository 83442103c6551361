//go:build go1.25

package idemoutbox

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// harness is a Store, a broker and a log on synctest's clock, which no database can share.
// idemtest.TestOutbox runs the relay on the real ones.
type harness struct {
	t          *testing.T
	heedsFocus bool // even beyond the limit of a page

	mu      sync.Mutex
	rows    []*row
	lastSeq int64
	deletes []int // the number of rows in each
	holder  string
	expiry  time.Time
	arrived []string
	events  []Event
	log     testkit.Log
}

type row struct {
	Record
	lane    int64
	created time.Time
	retryAt time.Time
	parked  bool
}

func simulate(t *testing.T, test func(t *testing.T, h *harness)) {
	synctest.Test(t, func(t *testing.T) { test(t, &harness{t: t}) })
}

// start runs r, with the harness wherever it has nothing else, until stop or the test's end.
func (h *harness) start(r Relay) (stop func()) {
	if r.Store == nil {
		r.Store = h
	}
	if r.Publisher == nil {
		r.Publisher = h.broker(func(context.Context, Message) error { return nil })
	}
	if r.Logger == nil {
		r.Logger = h.log.Logger()
	}
	if r.Observe == nil {
		r.Observe = func(_ context.Context, e Event) {
			defer h.lock()()
			h.events = append(h.events, e)
		}
	}
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(h.t, <-done)
	})
	h.t.Cleanup(stop)
	synctest.Wait()
	return stop
}

// broker returns a Publisher at which the messages arrive for which result returns nil.
func (h *harness) broker(result func(context.Context, Message) error) PublisherFunc {
	return func(ctx context.Context, msgs []Message) []error {
		errs := make([]error, len(msgs))
		for i, m := range msgs {
			if errs[i] = result(ctx, m); errs[i] == nil {
				h.mu.Lock()
				h.arrived = append(h.arrived, m.ID)
				h.mu.Unlock()
			}
		}
		return errs
	}
}

// enqueue commits messages whose key is the first letter of their id.
func (h *harness) enqueue(ids ...string) {
	defer h.lock()()
	for _, id := range ids {
		h.lastSeq++
		h.rows = append(h.rows, &row{Record: Record{Message: Message{ID: id, Key: id[:1]}, Seq: h.lastSeq}, lane: int64(id[0]), created: time.Now()})
	}
}

// after lets d pass, and returns all that has arrived.
func (h *harness) after(d time.Duration) string {
	time.Sleep(d)
	synctest.Wait()
	defer h.lock()()
	return strings.Join(h.arrived, " ")
}

func (h *harness) observed() (events []string) {
	defer h.lock()()
	for _, e := range h.events {
		events = append(events, fmt.Sprint(e.Message.ID, " ", e.Result, " ", e.Attempt))
	}
	return events
}

func (h *harness) logged(text string) int { return len(h.log.Lines(text)) }

func (h *harness) lock() (unlock func()) {
	h.mu.Lock()
	return h.mu.Unlock
}

func (h *harness) Name() string { return "billing" }

func (h *harness) Acquire(_ context.Context, token string, ttl time.Duration) (bool, error) {
	defer h.lock()()
	if h.holder == token || !time.Now().Before(h.expiry) {
		h.holder, h.expiry = token, time.Now().Add(ttl)
	}
	return h.holder == token, nil
}

func (h *harness) Release(ctx context.Context, token string) error {
	defer h.lock()()
	if h.holder == token && ctx.Err() == nil {
		h.expiry = time.Time{}
	}
	return ctx.Err()
}

func (h *harness) Fetch(_ context.Context, scan Scan) (page Page, err error) {
	defer h.lock()()
	for lane := max(scan.After+1, 'a'); lane <= 'z'; lane++ {
		i := slices.IndexFunc(h.rows, func(r *row) bool { return r.lane == lane })
		if i < 0 {
			continue
		}
		if r := h.rows[i]; !r.parked && scan.Retries == (r.Attempts > 0) && !r.retryAt.After(time.Now()) {
			r.Age = time.Since(r.created)
			page.Records = append(page.Records, r.Record)
		}
		if scan.Limit--; scan.Limit == 0 {
			page.Next = lane
			break
		}
	}
	if h.heedsFocus && scan.Focus != nil {
		h.addFocus(&page, *scan.Focus)
	}
	return page, nil
}

func (h *harness) addFocus(page *Page, focus Focus) {
	depth, blocked := map[string]int{}, map[string]bool{}
	for _, r := range h.rows {
		depth[r.Key]++
		blocked[r.Key] = blocked[r.Key] || r.Attempts > 0
		inRun := slices.Contains(focus.Keys, r.Key) && !blocked[r.Key] && depth[r.Key] <= focus.Depth
		isDue := slices.Contains(focus.Seqs, r.Seq) && r.Attempts > 0 && !r.parked && !r.retryAt.After(time.Now())
		if (inRun || isDue) && !slices.ContainsFunc(page.Records, func(rec Record) bool { return rec.Seq == r.Seq }) {
			page.Records = append(page.Records, r.Record)
		}
	}
}

func (h *harness) Delete(ctx context.Context, seqs []int64) error {
	defer h.lock()()
	if ctx.Err() == nil {
		h.deletes = append(h.deletes, len(seqs))
		h.rows = slices.DeleteFunc(h.rows, func(r *row) bool { return slices.Contains(seqs, r.Seq) })
	}
	return ctx.Err()
}

func (h *harness) Fail(_ context.Context, token string, failures []Failure) error {
	defer h.lock()()
	for _, f := range failures {
		for _, r := range h.rows {
			if r.Seq == f.Seq && h.holder == token {
				r.Attempts, r.parked, r.retryAt = f.Attempts, f.Park, time.Now().Add(f.Backoff)
			}
		}
	}
	return nil
}

func (h *harness) Stats(context.Context) (stats Stats, err error) {
	defer h.lock()()
	if len(h.rows) > 0 {
		stats = Stats{Backlog: int64(len(h.rows)), OldestAge: time.Since(h.rows[0].created)}
	}
	return stats, nil
}

// faultyStore asks fault before the calls that the relay repeats.
type faultyStore struct {
	Store
	fault func(ctx context.Context, call string) error
}

func (s faultyStore) Acquire(ctx context.Context, token string, ttl time.Duration) (bool, error) {
	if err := s.fault(ctx, "Acquire"); err != nil {
		return false, err
	}
	return s.Store.Acquire(ctx, token, ttl)
}

func (s faultyStore) Fetch(ctx context.Context, scan Scan) (Page, error) {
	page, _ := s.Store.Fetch(ctx, scan) // first, so that a delay makes it stale
	return page, s.fault(ctx, "Fetch")
}

func (s faultyStore) Delete(ctx context.Context, seqs []int64) error {
	if err := s.fault(ctx, "Delete"); err != nil {
		return err
	}
	return s.Store.Delete(ctx, seqs)
}
