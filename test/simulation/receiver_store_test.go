package simulation

import (
	"context"
	"time"

	"github.com/idem-go/idem/idemstore"
)

// claimTable is the store that the replicas share. It keeps expired claims until they are replaced.
type claimTable map[idemstore.ID]*claim

// claim is a row of the store, with what the checks need to know of its past.
type claim struct {
	idemstore.Record
	expires  moment
	leaseEnd moment   // as its process has last written it; a completion leaves it
	lapses   []moment // when it expired, if it was written again later
	doneAt   moment
	released bool
}

// lookup returns nil if the store has no claim of id.
func (c *cluster) lookup(id idemstore.ID) *claim {
	if found := c.claims[id]; found != nil && !c.reached(found.expires) {
		return found
	}
	return nil
}

func (c *cluster) isCompleted(j *job) bool {
	found := c.lookup(j.claimID)
	return found != nil && found.Done
}

// claimOf returns the claim of j if p holds its lease, or else nil.
func (p *process) claimOf(j *job) *claim {
	if c := p.cluster.lookup(j.claimID); c != nil && p.claims[c.Token] == c && !p.reached(c.leaseEnd) {
		return c
	}
	return nil
}

// storeClient is a process's idemstore.Store.
type storeClient struct{ *process }

func (s storeClient) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.write(ctx, c.ID, func(old *claim) bool {
		if old == nil {
			s.hold(c, lease)
			s.noteClaim("claims", c.ID)
		}
		return old == nil
	})
}

func (s storeClient) Renew(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.write(ctx, c.ID, func(old *claim) bool {
		if old == nil {
			s.noteClaim("renews a missing claim of", c.ID)
		} else if old.Token != c.Token || old.Done {
			return false
		}
		s.hold(c, lease)
		return true
	})
}

func (s storeClient) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	completed, err := s.write(ctx, c.ID, func(row *claim) bool {
		if row == nil {
			row = s.hold(c, 0)
		}
		if row.Token != c.Token {
			return false
		}
		if !row.Done {
			row.doneAt = s.now()
			s.noteClaim("completes", c.ID)
		}
		row.Done, row.Result, row.expires = true, result, s.now()+keep
		return true
	})
	if err == nil && !completed {
		return idemstore.ErrLost
	}
	return err
}

func (s storeClient) Release(ctx context.Context, c idemstore.Claim) error {
	send := s.replica.storeLink.write
	if s.FullStore {
		send = s.replica.storeLink.read
	}
	_, err := s.change(ctx, send, c.ID, func(old *claim) bool {
		if old != nil && old.Token == c.Token && !old.Done {
			old.released = true
			delete(s.cluster.claims, c.ID)
			s.noteClaim("releases", c.ID)
		}
		return true
	})
	return err
}

func (s storeClient) Forget(ctx context.Context, id idemstore.ID) (bool, error) {
	return s.write(ctx, id, func(old *claim) bool {
		delete(s.cluster.claims, id)
		return old != nil
	})
}

func (s storeClient) Lookup(ctx context.Context, id idemstore.ID) (idemstore.Record, bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dead {
		return idemstore.Record{}, false, nil
	}
	var record idemstore.Record
	err := s.replica.storeLink.read(ctx, func() {
		if c := s.cluster.lookup(id); c != nil {
			record = c.Record
			record.Left = c.expires - s.now()
		}
	})
	if err != nil {
		return idemstore.Record{}, false, err
	}
	return record, record.Left > 0, nil
}

func (s storeClient) write(ctx context.Context, id idemstore.ID, step func(old *claim) bool) (bool, error) {
	return s.change(ctx, s.replica.storeLink.write, id, step)
}

// change has the store do a step. That of a dead process seems to succeed, so that its retries end.
func (s storeClient) change(ctx context.Context, send func(context.Context, func()) error, id idemstore.ID, step func(old *claim) bool) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dead {
		return true, nil
	}
	var ok bool
	err := send(ctx, func() { ok = step(s.cluster.lookup(id)) })
	return ok && err == nil, err
}

// hold writes c as running.
func (s storeClient) hold(c idemstore.Claim, lease time.Duration) *claim {
	row := s.claims[c.Token]
	if row == nil {
		row = &claim{Record: idemstore.Record{Claim: c}}
	} else if s.reached(row.leaseEnd) {
		row.lapses = append(row.lapses, row.leaseEnd)
	}
	row.expires, row.leaseEnd, row.released = s.now()+lease, s.now()+lease, false
	s.claims[c.Token], s.cluster.claims[c.ID] = row, row
	return row
}

func (s storeClient) noteClaim(verb string, id idemstore.ID) {
	for _, j := range s.cluster.jobs {
		if j.claimID == id {
			s.cluster.note("store: %v %s %v", s.process, verb, j)
		}
	}
}
