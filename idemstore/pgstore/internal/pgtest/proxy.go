package pgtest

import (
	"encoding/binary"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/internal/testproxy"
)

// Message is one message of the wire protocol.
type Message struct {
	FromClient bool
	Kind       byte // 'Q', 'P', 'S' and so on
	Body       []byte
}

// Verdict is what the proxy does with a message.
type Verdict int

// Pass delivers a message. CutBefore closes the connection instead.
const (
	Pass Verdict = iota
	CutBefore
)

// Proxy is a testproxy.Proxy that knows PostgreSQL's messages.
type Proxy struct {
	*testproxy.Proxy
	judge atomic.Pointer[func(Message) Verdict]
}

// NewProxy starts a proxy in front of target, a host and port, until the test ends.
func NewProxy(t testing.TB, target string) *Proxy {
	t.Helper()
	p := &Proxy{Proxy: testproxy.New(t, target)}
	p.Judge(nil)
	p.SetFilters(func() (requests, responses testproxy.Filter) {
		var ready atomic.Bool
		return p.filter(true, &ready), p.filter(false, &ready)
	})
	return p
}

// Use makes a pool connect through the proxy.
func (p *Proxy) Use() func(*pgxpool.Config) { return via(netip.MustParseAddrPort(p.Addr()).Port()) }

// Judge asks f about every message of a session that is set up. Nil lets all pass.
func (p *Proxy) Judge(f func(Message) Verdict) { p.judge.Store(&f) }

// filter splits one direction into messages. ready says that their session is set up.
func (p *Proxy) filter(fromClient bool, ready *atomic.Bool) testproxy.Filter {
	var pending []byte
	return func(data []byte) (forward []byte, cut bool) {
		if fromClient && !ready.Load() { // its first message has another format
			return data, false
		}
		pending = append(pending, data...)
		for raw := firstMessage(pending); raw != nil; raw = firstMessage(pending) {
			pending = pending[len(raw):]
			m := Message{FromClient: fromClient, Kind: raw[0], Body: raw[headerSize:]}
			if judge := *p.judge.Load(); judge != nil && ready.Load() && judge(m) == CutBefore {
				return forward, true
			}
			forward = append(forward, raw...)
			if raw[0] == readyForQuery {
				ready.Store(true)
			}
		}
		return forward, false
	}
}

const (
	headerSize    = 5 // the kind, and a length that counts itself
	readyForQuery = 'Z'
)

// firstMessage returns nil if data doesn't hold a whole message.
func firstMessage(data []byte) []byte {
	if len(data) >= headerSize {
		if size := 1 + int(binary.BigEndian.Uint32(data[1:])); len(data) >= size {
			return data[:size]
		}
	}
	return nil
}
