// Package testproxy is a TCP proxy on the loopback interface, for tests and benchmarks. It
// makes the network between a client and its server slow, or makes it fail: as a whole, or at one
// round trip.
package testproxy

import (
	"context"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Proxy forwards connections to one server. Its methods may be called from any goroutine.
type Proxy struct {
	target   string
	listener net.Listener
	latency  atomic.Int64 // a time.Duration
	accepted atomic.Int64
	running  sync.WaitGroup

	toServer, toClient gate
	roundTrips         atomic.Int64
	trap               atomic.Pointer[trap] // nil if no fault is waiting
	filters            atomic.Pointer[func() (requests, responses Filter)]

	mu       sync.Mutex
	refusing bool
	connCtx  context.Context // of the open connections; Cut ends and replaces it
	cut      context.CancelFunc
}

// New starts a proxy in front of target, a host and port, until the test ends.
func New(t testing.TB, target string) *Proxy {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("testproxy: %v", err)
	}
	p := &Proxy{target: target, listener: listener}
	p.connCtx, p.cut = context.WithCancel(context.Background())
	p.spawn(p.accept)
	t.Cleanup(func() {
		_ = listener.Close()
		p.Refuse()
		p.running.Wait()
	})
	return p
}

// ForURL is [New] for a server's URL. It also returns the URL that leads through the proxy.
func ForURL(t testing.TB, serverURL string) (*Proxy, string) {
	t.Helper()
	u, err := url.Parse(serverURL)
	if err != nil || u.Port() == "" {
		t.Fatalf("testproxy: %q is not a URL with a port", serverURL)
	}
	p := New(t, u.Host)
	u.Host = p.Addr()
	return p, u.String()
}

// Addr returns the host and port for clients.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Connections returns how often clients have connected, refused or not.
func (p *Proxy) Connections() int { return int(p.accepted.Load()) }

// SetLatency adds to each round trip, half in each direction. As on a long wire, data doesn't
// wait for earlier data to arrive, so throughput stays the same.
func (p *Proxy) SetLatency(roundTrip time.Duration) { p.latency.Store(int64(roundTrip)) }

// Cut closes the open connections. What was on its way is lost. Clients can connect again.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut()
	p.connCtx, p.cut = context.WithCancel(context.Background())
}

// Refuse cuts the open connections, and until [Proxy.Restore] each new one. The port stays
// bound, so that no other test can take it.
func (p *Proxy) Refuse() {
	p.setRefusing(true)
	p.Cut()
}

// Freeze holds back all data until [Proxy.Restore], on new connections too. Neither side
// notices if the other closes.
func (p *Proxy) Freeze() {
	p.toServer.shut()
	p.toClient.shut()
}

// FreezeResponses holds back only what the server sends. Followed by [Proxy.Cut], it loses the
// response to a request that has taken effect.
func (p *Proxy) FreezeResponses() { p.toClient.shut() }

// Restore ends refusing and freezing. The latency stays.
func (p *Proxy) Restore() {
	p.setRefusing(false)
	p.toServer.open()
	p.toClient.open()
}

func (p *Proxy) setRefusing(refusing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusing = refusing
}

// spawn runs f in a goroutine that the end of the test waits for.
func (p *Proxy) spawn(f func()) {
	p.running.Add(1)
	go func() {
		defer p.running.Done()
		f()
	}()
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		ctx, refusing := p.connCtx, p.refusing
		p.mu.Unlock()
		p.accepted.Add(1)
		if refusing {
			_ = client.Close()
			continue
		}
		p.spawn(func() { p.serve(ctx, client) })
	}
}
