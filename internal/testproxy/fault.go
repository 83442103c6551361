package testproxy

import (
	"sync"
	"sync/atomic"
)

// Fault is a way in which one round trip fails. Other connections, and new ones, keep working.
type Fault string

// A silent connection stays open for the client, which never hears of it again. The server's side
// is closed, as the server's own timeout would do later.
const (
	CutRequest      Fault = "cut request"     // the connection is closed, and the server never gets the request
	CutResponse     Fault = "cut response"    // it is closed when the server responds
	SilenceRequest  Fault = "silent request"  // it goes silent, and the server never gets the request
	SilenceResponse Fault = "silent response" // it goes silent when the server responds
)

// Faults returns every Fault.
func Faults() []Fault { return []Fault{CutRequest, CutResponse, SilenceRequest, SilenceResponse} }

// Silent reports whether the client is left waiting.
func (f Fault) Silent() bool { return f == SilenceRequest || f == SilenceResponse }

func (f Fault) losesRequest() bool { return f == CutRequest || f == SilenceRequest }

// RoundTrips returns how many round trips have begun, on all connections. The proxy knows no
// protocol: one begins with a client's first data, and with its first data after the server's.
func (p *Proxy) RoundTrips() int { return int(p.roundTrips.Load()) }

// FailAt makes the nth round trip from now fail; 1 is the next. The channel is closed when it has
// failed. A later call of FailAt or FailWhen replaces a fault that is still waiting for its request.
func (p *Proxy) FailAt(n int, fault Fault) (failed <-chan struct{}) {
	target := p.roundTrips.Load() + int64(n)
	return p.setTrap(fault, func(trip int64, _ []byte) bool { return trip == target })
}

// FailWhen is [Proxy.FailAt] for the first request that matches. A request is the data of one read.
func (p *Proxy) FailWhen(matches func(request []byte) bool, fault Fault) (failed <-chan struct{}) {
	return p.setTrap(fault, func(_ int64, request []byte) bool { return matches(request) })
}

// Filter sees the data of one direction of a connection. It returns what is to be forwarded, and
// whether the connection is to be cut after that.
type Filter func(data []byte) (forward []byte, cut bool)

// SetFilters has open make the filters of each new connection. It is for tests that know the protocol.
func (p *Proxy) SetFilters(open func() (requests, responses Filter)) { p.filters.Store(&open) }

func (p *Proxy) newFilters() (requests, responses Filter) {
	if open := p.filters.Load(); open != nil {
		return (*open)()
	}
	pass := func(data []byte) ([]byte, bool) { return data, false }
	return pass, pass
}

// trap is a fault that waits for its round trip.
type trap struct {
	fault   Fault
	matches func(trip int64, request []byte) bool
	failed  chan struct{}
}

func (p *Proxy) setTrap(fault Fault, matches func(int64, []byte) bool) <-chan struct{} {
	t := &trap{fault: fault, matches: matches, failed: make(chan struct{})}
	p.trap.Store(t)
	return t.failed
}

// exchange follows the requests and responses of one connection.
type exchange struct {
	proxy  *Proxy
	stop   func()      // ends the forwarding
	silent atomic.Bool // the client's side is to stay open

	mu     sync.Mutex
	trip   int64 // the number of the round trip that waits for its response, or 0
	caught *trap // nil while the connection is healthy
}

// request reports whether data of the client is to be forwarded.
func (e *exchange) request(data []byte) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.trip == 0 {
		e.trip = e.proxy.roundTrips.Add(1)
	}
	t := e.proxy.trap.Load()
	if e.caught != nil || t == nil || !t.matches(e.trip, data) || !e.proxy.trap.CompareAndSwap(t, nil) {
		return true
	}
	e.caught = t
	if t.fault.losesRequest() {
		e.fail()
	}
	return !t.fault.losesRequest()
}

// response reports whether data of the server is to be forwarded.
func (e *exchange) response([]byte) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.trip = 0
	if e.caught != nil && !e.caught.fault.losesRequest() {
		e.fail()
	}
	return e.caught == nil
}

func (e *exchange) fail() {
	e.silent.Store(e.caught.fault.Silent())
	close(e.caught.failed)
	e.stop()
}
