package sqltest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/enclosing"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	hashed  = idemstore.HashedClaims
	both    = idemstore.HashedAndOrderedClaims
	ordered = idemstore.OrderedClaims
)

// RunLayouts tests what differs between the layouts of claims, with a new Subject for each check.
func RunLayouts(t *testing.T, open func(*testing.T) *Subject) {
	for name, check := range map[string]func(*Subject, *testing.T){
		"Pairs":     (*Subject).checkPairs,
		"Switch":    (*Subject).CheckSwitch,
		"RisingIDs": (*Subject).checkRisingIDs,
		"Keys":      (*Subject).checkKeys,
		"Locks":     (*Subject).checkLocks,
		"Invalid":   (*Subject).checkInvalidLayout,
		"SwitchOnPartitions": func(s *Subject, t *testing.T) {
			s.partition(t)
			s.CheckSwitch(t)
		},
		"BothBatch":                 in(both, (*Subject).checkBatch),
		"BothUnfinishedClaim":       in(both, (*Subject).checkUnfinishedClaim),
		"BothLargeBatch":            in(both, (*Subject).checkLargeBatch),
		"BothOverlappingBatches":    in(both, (*Subject).checkOverlappingBatches),
		"OrderedBatch":              in(ordered, (*Subject).checkBatch),
		"OrderedOverlappingBatches": in(ordered, (*Subject).checkOverlappingBatches),
	} {
		t.Run(name, func(t *testing.T) {
			if !testkit.SlowTier { // whose pools are large
				t.Parallel()
			}
			check(open(t), t)
		})
	}
}

func in(layout idemstore.ClaimLayout, check func(*Subject, *testing.T)) func(*Subject, *testing.T) {
	return func(s *Subject, t *testing.T) { check(s.Replica(layout), t) }
}

type delivery = idem.AutoAck[int]

func identity(n int) idem.Identity { return idem.IDAt(fmt.Sprintf("%08d", n), "orders") }

// way handles message n in one of the ways that write its claim. A duplicate is no error.
type way struct {
	name        string
	fingerprint bool
	handle      func(ctx context.Context, n int) error
}

func (s *Subject) payFor(ctx context.Context, n int, isNew bool) error {
	if !isNew {
		return nil
	}
	return s.Exec(ctx, fmt.Sprintf("INSERT INTO payments (note) VALUES ('%d')", n))
}

func (s *Subject) do(ctx context.Context, n int, fingerprint idemstore.Fingerprint) error {
	wrapped := struct{ idemstore.Runner }{s.Runner}
	_, err := idemstore.Do(ctx, wrapped, "billing", identity(n), func(ctx context.Context) error { return s.payFor(ctx, n, true) },
		idemstore.WithDoFingerprint(fingerprint))
	return err
}

func (s *Subject) ways() []way {
	fingerprint := idemstore.NewFingerprint(1)
	deliver := func(handle func(context.Context, *delivery) error) func(context.Context, int) error {
		return func(ctx context.Context, n int) error {
			if err := handle(ctx, idem.NewAutoAck(n, identity)); !errors.Is(err, idem.ErrDuplicate) {
				return err
			}
			return nil
		}
	}
	inTx := func(work func(context.Context, int) error) func(context.Context, int) error {
		return func(ctx context.Context, n int) error {
			return s.run(ctx, "", func(ctx context.Context) error { return work(ctx, n) })
		}
	}
	do := func(ctx context.Context, n int) error { return s.do(ctx, n, fingerprint) }
	ways := []way{
		{"Do", true, do},
		{"Inbox", true, deliver(idemstore.Inbox(s.Runner, "billing", func(ctx context.Context, d *delivery) error {
			return s.payFor(ctx, d.Msg(), true)
		}, idemstore.WithInboxFingerprint(func(*delivery) idemstore.Fingerprint { return fingerprint })))},
		{"BatchInbox", false, deliver(idemstore.BatchInbox(s.Runner, "billing", func(ctx context.Context, batch []*delivery) (err error) {
			for i := 0; i < len(batch) && err == nil; i++ {
				err = s.payFor(ctx, batch[i].Msg(), true)
			}
			return err
		}, idem.BatchOptions{Concurrency: 1}))},
		{"RunBatch", false, func(ctx context.Context, n int) error { // unlike BatchInbox, it commits a batch of duplicates
			return s.Runner.(idemstore.BatchRunner).RunBatch(ctx, "billing", []idem.Identity{identity(n)}, Window,
				func(ctx context.Context, first []bool) error { return s.payFor(ctx, n, first[0]) })
		}},
		{"First", false, inTx(func(ctx context.Context, n int) error {
			first, err := s.First(ctx, identity(n))
			return errors.Join(err, s.payFor(ctx, n, err == nil && first))
		})},
		{"FirstBatch", false, inTx(func(ctx context.Context, n int) error {
			first, err := s.FirstBatch(ctx, []idem.Identity{identity(n), identity(n)})
			return errors.Join(err, s.payFor(ctx, n, err == nil && first[0]))
		})},
	}
	if s.Nests {
		ways = append(ways, way{"nested Do", true, inTx(do)})
	}
	return ways
}

// layoutOf returns the layout whose rows message n has.
func (s *Subject) layoutOf(t *testing.T, n int) idemstore.ClaimLayout {
	_, isHashed, err := s.Store.Lookup(t.Context(), idemstore.MessageID("billing", identity(n)))
	_, isOrdered, err2 := s.Store.Lookup(t.Context(), idemstore.OrderedMessageID("billing", identity(n)))
	wantError(t, errors.Join(err, err2), nil)
	want(t, "has a row", isHashed || isOrdered, true)
	switch {
	case !isOrdered:
		return hashed
	case isHashed:
		return both
	}
	return ordered
}

func (s *Subject) wantEachPaidOnce(t *testing.T, messages int) {
	t.Helper()
	want(t, "messages that were paid", s.Count("(SELECT DISTINCT note FROM payments) paid"), messages)
	want(t, "payments", s.Count("payments"), messages)
}

// checkPairs: a duplicate is found by each way and each neighbouring layout, leaves no row, and hides no reused id.
func (s *Subject) checkPairs(t *testing.T) {
	n := 0
	for _, layouts := range [][2]idemstore.ClaimLayout{{hashed, both}, {both, hashed}, {both, both}, {both, ordered}, {ordered, both}, {ordered, ordered}} {
		before, after := s.Replica(layouts[0]), s.Replica(layouts[1])
		for _, original := range before.ways() {
			n++
			wantError(t, original.handle(t.Context(), n), nil)
			for _, duplicate := range after.ways() {
				wantError(t, duplicate.handle(t.Context(), n), nil)
				want(t, fmt.Sprint("the rows after ", original.name, " and ", duplicate.name, " in ", layouts), s.layoutOf(t, n), layouts[0])
			}
			err := after.do(t.Context(), n, idemstore.NewFingerprint(1, []byte("other")))
			want(t, fmt.Sprint("a mismatch after ", original.name, " in ", layouts), errors.Is(err, idemstore.ErrMismatch), original.fingerprint)
			s.wantEachPaidOnce(t, n)
		}
	}
}

// CheckSwitch takes three replicas through both deploys and back, one at a time. Each new message comes twice
// at once, beside a duplicate of an older one.
func (s *Subject) CheckSwitch(t *testing.T) {
	const atOnce = 5 // new messages
	dice := rand.New(rand.NewPCG(1, 1))
	replicas := [3][]way{s.ways(), s.ways(), s.ways()}
	oldest, next := 0, 0 // the messages that may still come again
	for _, layout := range []idemstore.ClaimLayout{both, ordered, both, hashed} {
		if layout != both { // a window has passed
			oldest = next
		}
		for i := -1; i < len(replicas); i++ {
			if i >= 0 {
				replicas[i] = s.Replica(layout).ways()
			}
			var deliveries sync.WaitGroup
			for range testkit.ByTier(atOnce, atOnce, 10*atOnce) {
				for _, n := range []int{next, next, oldest + dice.IntN(next-oldest+1)} {
					ways := replicas[dice.IntN(len(replicas))]
					w := ways[dice.IntN(len(ways))]
					deliveries.Add(1)
					go func() {
						defer deliveries.Done()
						w.redeliver(t, n)
					}()
				}
				if next++; next%atOnce == 0 {
					deliveries.Wait()
				}
			}
		}
	}
	s.wantEachPaidOnce(t, next)
}

func (w way) redeliver(t *testing.T, n int) {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	err := w.handle(ctx, n)
	for ctx.Err() == nil && (idem.IsTransient(err) || sqlcommon.IsConflict(err)) {
		err = w.handle(ctx, n)
	}
	if err != nil {
		t.Errorf("%s of message %d: %v", w.name, n, err)
	}
}

// checkRisingIDs: claims that lie side by side neither abort each other nor share a lock.
func (s *Subject) checkRisingIDs(t *testing.T) {
	if s.Dialect == "PostgreSQL" { // which would scan a table that it knows to be tiny
		s.script(t, "ALTER TABLE idem_claims SET (autovacuum_enabled = false)")
	}
	var next atomic.Int64
	for _, layout := range []idemstore.ClaimLayout{both, ordered} {
		runner := s.Replica(layout).StrictRunner
		var workers sync.WaitGroup
		for range 32 {
			workers.Add(1)
			go func() {
				defer workers.Done()
				for range testkit.ByTier(4, 4, 100) {
					n := int(next.Add(1))
					var result error
					if n%10 == 0 {
						result = errWork
					}
					handle := idemstore.Inbox(runner, "billing", func(ctx context.Context, _ *delivery) error { return errors.Join(s.pay(ctx), result) })
					if err := handle(t.Context(), idem.NewAutoAck(n, identity)); !errors.Is(err, result) {
						t.Errorf("message %d: the error is %v, want %v", n, err, result)
					}
				}
			}()
		}
		workers.Wait()
	}
	want(t, "payments", s.Count("payments"), int(next.Load()-next.Load()/10))
}

// checkLocks: a running message holds up neither its duplicate in any layout, nor the next message.
func (s *Subject) checkLocks(t *testing.T) {
	if s.Dialect == "SQLite" {
		t.Skip("has one writer at a time")
	}
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	_, err := idemstore.Do(ctx, s.Replica(both).Runner, "billing", identity(10), func(context.Context) error {
		for i, layout := range []idemstore.ClaimLayout{hashed, both, ordered} {
			handle := idemstore.Inbox(s.Replica(layout).Runner, "billing", func(ctx context.Context, _ *delivery) error { return s.pay(ctx) })
			wantError(t, handle(ctx, idem.NewAutoAck(10, identity)), idemstore.ErrRunning)
			wantError(t, handle(ctx, idem.NewAutoAck(11+i, identity)), nil)
		}
		return nil
	})
	wantError(t, err, nil)
}

// checkKeys: only the rows of messages and batches change, and not what the work sees.
func (s *Subject) checkKeys(t *testing.T) {
	s = s.Replica(ordered)
	for _, runner := range []idemstore.Runner{s.Runner, &idemstore.ClaimFirst{Store: s.Store}} {
		_, err := idemstore.Do(t.Context(), runner, "billing", identity(1), func(ctx context.Context) error {
			want(t, "IDFrom", idemstore.IDFrom(ctx), idemstore.MessageID("billing", identity(1)).Key())
			if runner == s.Runner {
				_, err := s.First(ctx, identity(1))
				wantError(t, err, enclosing.ErrOwnClaim)
			}
			return nil
		})
		wantError(t, err, nil)
	}
	want(t, "the rows after InTx and ClaimFirst", s.layoutOf(t, 1), both)
	_, err := idemstore.Once(t.Context(), s.Runner, idemstore.Claim{ID: idemstore.MessageID("billing", identity(2))}, Window,
		func(context.Context) (int, error) { return 0, nil })
	wantError(t, err, nil)
	want(t, "the row of Once", s.layoutOf(t, 2), hashed)

	key := func(at time.Time) string {
		id := idemstore.OrderedMessageID("batch", idem.ID(fmt.Sprintf("%016x", at.UnixNano())))
		if s.Dialect == "PostgreSQL" {
			return fmt.Sprintf(`'\x%x'`, id[:19])
		}
		return fmt.Sprintf("x'%x'", id[:19])
	}
	from := key(time.Now())
	wantError(t, s.Runner.(idemstore.BatchRunner).RunBatch(t.Context(), "billing", nil, Window, func(context.Context, []bool) error { return nil }), nil)
	want(t, "batches' claims of this time", s.Count("idem_claims WHERE id BETWEEN "+from+" AND "+key(time.Now().Add(1))), 1)
}

func (s *Subject) checkInvalidLayout(t *testing.T) {
	invalid := s.Replica(ordered + 1)
	errs := []error{invalid.Migrate(t.Context())}
	for _, w := range invalid.ways() {
		errs = append(errs, w.handle(t.Context(), 1))
	}
	for _, err := range append(errs, s.run(t.Context(), "", func(ctx context.Context) error {
		_, err := invalid.First(ctx, identity(1))
		return err
	})) {
		wantError(t, err, idem.ErrInvalidOption)
		want(t, "names the value", strings.Contains(err.Error(), "layout is 3"), true)
	}
}
