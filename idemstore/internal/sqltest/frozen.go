package sqltest

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"sync/atomic"
	"testing"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

var endOfTransaction = regexp.MustCompile(`(?i)(commit|rollback)\x00$`)

// freezer drops one COMMIT or ROLLBACK, so that PostgreSQL sees a client that froze before it. It
// also shortens the store's idle timeout, to a text of the same length.
type freezer struct{ armed, sawTimeout atomic.Bool }

func (f *freezer) filter(request []byte) (forward []byte, cut bool) {
	if endOfTransaction.Match(request) && f.armed.Swap(false) {
		return nil, false
	}
	forward = bytes.ReplaceAll(request, []byte("'1min'"), []byte("'50ms'"))
	if !bytes.Equal(forward, request) {
		f.sawTimeout.Store(true)
	}
	return forward, false
}

// checkFrozenProcess: the server ends each transaction of the store's own. A call whose COMMIT was
// dropped gets no other response than that.
func (s *Subject) checkFrozenProcess(t *testing.T) {
	if s.Dialect != "PostgreSQL" {
		t.Skip("only PostgreSQL has a timeout for one transaction")
	}
	s.addExpired(t, numbered(0, 1))
	var f freezer
	s.Proxy.SetFilters(func() (requests, responses testproxy.Filter) {
		return f.filter, func(response []byte) ([]byte, bool) { return response, false }
	})
	s.Proxy.Cut() // only new connections have the filters

	freeze := func(name string, call func(context.Context) error) {
		f.armed.Store(true)
		f.sawTimeout.Store(false)
		testkit.Eventually(t, name+" reaches its end", func() bool {
			returned := make(chan error, 1)
			go func() { returned <- call(t.Context()) }()
			err := testkit.Receive(t, "the server's end of "+name, returned)
			want(t, name+" has waited for the call timeout", errors.Is(err, sqlcommon.ErrNoResponse), false)
			return err == nil || !f.armed.Load() // otherwise it failed early, as on a connection that was cut
		})
		want(t, name+" has set a timeout", f.sawTimeout.Load(), true)
	}
	freeze("the purge", func(ctx context.Context) error {
		_, err := s.Sweep(ctx)
		return err
	})
	freeze("ListUnfinished", func(ctx context.Context) error {
		_, err := s.Store.(idemstore.Inspector).ListUnfinished(ctx, "", 1)
		return err
	})
	for name, call := range s.Maintenance {
		freeze(name, call)
	}
	s.script(t, "DROP TABLE idem_claims")
	freeze("Migrate", s.Migrate)
}
