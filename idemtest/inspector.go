package idemtest

import (
	"context"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore"
)

// TestInspector tests what an [idemstore.Inspector] adds to a store, one subtest for each promise;
// [TestStore] tests the rest. Each subtest calls open. The store needn't be empty, and claims that
// are already there stay.
func TestInspector(t *testing.T, open func(t *testing.T) idemstore.Inspector) {
	t.Helper()
	runInTurn(t, func(t *testing.T) *inspectorTest { return newInspectorTest(t, open(t)) }, inspectorChecks)
}

var inspectorChecks = []namedCheck[*inspectorTest]{
	{"only unfinished claims are listed", (*inspectorTest).checkListing},
	{"pages miss nothing while claims are forgotten", (*inspectorTest).checkPages},
	{"bad arguments are errors", (*inspectorTest).checkArguments},
	{"ForgetUnfinished frees the ID", (*inspectorTest).checkForget},
	{"ForgetUnfinished leaves any other claim", (*inspectorTest).checkForgetLeavesOthers},
	{"a completion survives a concurrent ForgetUnfinished", (*inspectorTest).checkForgetIsAtomic},
}

type inspectorTest struct {
	*storeTest
	inspector idemstore.Inspector
}

func newInspectorTest(t testing.TB, store idemstore.Inspector) *inspectorTest {
	return &inspectorTest{storeTest: newStoreTest(t, store), inspector: store}
}

// list visits the claims of all pages.
func (s *inspectorTest) list(limit int, visit func(idemstore.Record)) {
	s.Helper()
	for cursor := ""; ; {
		page, err := s.inspector.ListUnfinished(s.ctx, cursor, limit)
		if err != nil || len(page.Claims) > limit {
			s.Fatalf("ListUnfinished returned %d claims, %v; want at most %d", len(page.Claims), err, limit)
		}
		for _, rec := range page.Claims {
			visit(rec)
		}
		if page.Next == "" {
			return
		}
		cursor = page.Next
	}
}

func (s *inspectorTest) forgetUnfinished(c idemstore.Claim, want bool) {
	s.Helper()
	if forgotten, err := s.inspector.ForgetUnfinished(s.ctx, c); forgotten != want || err != nil {
		s.Fatalf("ForgetUnfinished returned %v, %v; want %v", forgotten, err, want)
	}
}

func (s *inspectorTest) checkListing() {
	lowest, highest, done, expired := newClaim(), newClaim(), newClaim(), newClaim()
	copy(lowest.ID[:], "\x00\x00\x00\x00")
	copy(highest.ID[:], "\xff\xff\xff\xff")
	highest.Fingerprint = idemstore.Fingerprint{}
	s.claim(lowest, long)
	s.claim(highest, long)
	s.complete(done, nil, long)
	s.claim(expired, short)
	s.expired(expired.ID)

	listed := make(map[idemstore.ID]idemstore.Record)
	s.list(1, func(rec idemstore.Record) { listed[rec.ID] = rec })
	for _, c := range []idemstore.Claim{lowest, highest} {
		if rec := listed[c.ID]; rec.Claim != c || rec.Done || rec.Left > long || rec.Left < long-time.Minute {
			s.Errorf("the listing has %+v; want %+v with just under %v left", rec, c, long)
		}
	}
	for state, c := range map[string]idemstore.Claim{"done": done, "expired": expired} {
		if _, ok := listed[c.ID]; ok {
			s.Errorf("the listing has a claim that is %s", state)
		}
	}
}

func (s *inspectorTest) checkPages() {
	missing := make(map[idemstore.Claim]bool)
	for range 30 {
		c := newClaim()
		s.claim(c, long)
		missing[c] = true
	}
	s.list(7, func(rec idemstore.Record) {
		if missing[rec.Claim] {
			s.forgetUnfinished(rec.Claim, true)
			delete(missing, rec.Claim)
		}
	})
	if len(missing) > 0 {
		s.Errorf("%d claims are on no page", len(missing))
	}
}

func (s *inspectorTest) checkArguments() {
	for _, limit := range []int{0, -1} {
		if _, err := s.inspector.ListUnfinished(s.ctx, "", limit); err == nil {
			s.Errorf("ListUnfinished accepted the limit %d", limit)
		}
	}
	if _, err := s.inspector.ListUnfinished(s.ctx, "it's no cursor", 1); err == nil {
		s.Errorf("ListUnfinished accepted a cursor that it didn't make")
	}
	ended, cancel := context.WithCancel(s.ctx)
	cancel()
	if _, err := s.inspector.ListUnfinished(ended, "", 1); err == nil {
		s.Errorf("ListUnfinished accepted a context that has ended")
	}
	if _, err := s.inspector.ForgetUnfinished(ended, newClaim()); err == nil {
		s.Errorf("ForgetUnfinished accepted a context that has ended")
	}
}

func (s *inspectorTest) checkForget() {
	plain := newClaim()
	plain.Fingerprint = idemstore.Fingerprint{}
	for _, c := range []idemstore.Claim{newClaim(), plain} {
		s.claim(c, long)
		s.forgetUnfinished(idemstore.Claim{ID: c.ID, Token: c.Token}, true)
		s.absent(c.ID)
		s.forgetUnfinished(c, false)
		s.claim(rival(c), short)
	}
}

func (s *inspectorTest) checkForgetLeavesOthers() {
	c, expired := newClaim(), newClaim()
	s.claim(c, long)
	s.forgetUnfinished(rival(c), false)
	s.running(c)

	s.complete(c, nil, long)
	s.forgetUnfinished(c, false)
	s.done(c, nil)

	s.claim(expired, short)
	s.expired(expired.ID)
	s.forgetUnfinished(expired, false)
}

// checkForgetIsAtomic expects a done claim in either order, since Complete writes one that is absent.
func (s *inspectorTest) checkForgetIsAtomic() {
	for range 20 {
		c := newClaim()
		s.claim(c, long)
		completed := make(chan error, 1)
		go func() { completed <- s.Complete(s.ctx, c, nil, long) }()
		_, err := s.inspector.ForgetUnfinished(s.ctx, c)
		if completeErr := <-completed; err != nil || completeErr != nil {
			s.Fatalf("ForgetUnfinished returned %v, and Complete %v", err, completeErr)
		}
		s.done(c, nil)
	}
}
