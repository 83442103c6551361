package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

// outboxClient is a process's idemoutbox.Store.
type outboxClient struct{ *relayProcess }

func (s outboxClient) Name() string { return s.cluster.outboxName() }

func (s outboxClient) Acquire(ctx context.Context, token string, ttl time.Duration) (bool, error) {
	return query(ctx, s, (*link).write, func(t *outboxTable) bool {
		if s.reached(t.leaseEnd) {
			t.note("store: %v takes the lease", s.relayProcess)
		} else if t.leaseToken != token {
			return false
		}
		t.leaseToken, t.leaseEnd = token, s.now()+ttl
		s.token, s.leaseEnd = token, t.leaseEnd
		return true
	})
}

func (s outboxClient) Release(ctx context.Context, token string) error {
	s.mu.Lock()
	s.leaseEnd = min(s.leaseEnd, s.now())
	s.interrupted = s.interrupted || !s.reached(s.stoppedAt)
	s.mu.Unlock()
	_, err := query(ctx, s, (*link).write, func(t *outboxTable) bool {
		if t.leaseToken == token {
			t.note("store: %v releases the lease", s.relayProcess)
			t.leaseEnd = s.now()
		}
		return true
	})
	return err
}

func (s outboxClient) Fetch(ctx context.Context, scan idemoutbox.Scan) (idemoutbox.Page, error) {
	if s.cluster.IgnoresFocus {
		scan.Focus = nil
	}
	return query(ctx, s, (*link).read, func(t *outboxTable) idemoutbox.Page { return t.fetch(scan) })
}

func (s outboxClient) Delete(ctx context.Context, seqs []int64) error {
	return s.change(ctx, seqs, func(t *outboxTable, r *row) {
		t.note("store: %v deletes %v", s.relayProcess, r)
		s.cluster.checkDelete(r.entry)
		t.delete(r)
	})
}

func (s outboxClient) Fail(ctx context.Context, token string, failures []idemoutbox.Failure) error {
	var seqs []int64
	for _, f := range failures {
		seqs = append(seqs, f.Seq)
	}
	return s.change(ctx, seqs, func(t *outboxTable, r *row) {
		if t.leaseToken != token {
			return
		}
		f := failures[slices.Index(seqs, r.Seq)]
		t.note("store: %v records for %v %+v", s.relayProcess, r, f)
		s.cluster.checkFailure(r.entry, f)
		r.Attempts, r.parked, r.retryAt = f.Attempts, f.Park, s.now()+f.Backoff
	})
}

// change calls write for those rows of seqs that aren't locked.
func (s outboxClient) change(ctx context.Context, seqs []int64, write func(*outboxTable, *row)) error {
	locked, err := query(ctx, s, (*link).write, func(t *outboxTable) (locked []int64) {
		for _, seq := range seqs {
			switch r := t.find(seq, idemoutbox.Fetched(ctx)); {
			case r == nil:
			case s.reached(r.unlocked):
				write(t, r)
			default:
				locked = append(locked, seq)
			}
		}
		return locked
	})
	if len(locked) > 0 {
		return &idemoutbox.LockedError{Seqs: locked}
	}
	return err
}

// query has the database do a step, unless the process is dead.
func query[T any](ctx context.Context, s outboxClient, send func(*link, context.Context, func()) error, step func(*outboxTable) T) (T, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var result, zero T
	if s.dead {
		return zero, nil
	}
	if err := send(s.replica.storeLink, ctx, func() { result = step(&s.cluster.table) }); err != nil {
		return zero, err
	}
	return result, nil
}
