package testproxy

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"time"
)

const (
	chunkSize = 32 << 10
	maxChunks = 4096 // on their way in one direction; beyond that the sender has to wait
)

// chunk is the data of one read.
type chunk struct {
	data []byte
	due  time.Time
}

// serve forwards one connection until both sides have closed it, or ctx ends.
func (p *Proxy) serve(ctx context.Context, client net.Conn) {
	defer client.Close()
	server, err := new(net.Dialer).DialContext(ctx, "tcp", p.target)
	if err != nil {
		return
	}
	forwarding, stop := context.WithCancel(ctx)
	defer stop()
	e := &exchange{proxy: p, stop: stop}
	requests, responses := p.newFilters()
	done := make(chan struct{}, 2)
	for _, d := range []direction{
		{from: client, to: server, gate: &p.toServer, admit: e.request, filter: requests},
		{from: server, to: client, gate: &p.toClient, admit: e.response, filter: responses},
	} {
		p.spawn(func() { p.forward(forwarding, d, stop); done <- struct{}{} })
	}
	for range cap(done) {
		select {
		case <-done:
		case <-forwarding.Done():
		}
	}
	_ = server.Close()
	if e.silent.Load() {
		<-ctx.Done()
	}
}

// direction is one half of a connection.
type direction struct {
	from, to net.Conn
	gate     *gate
	admit    func([]byte) bool // false after a Fault
	filter   Filter
}

// forward delivers the data of one direction, and then its end.
func (p *Proxy) forward(ctx context.Context, d direction, cut func()) {
	// Only the reader gets the derived context. That ends a moment later than ctx, in which serve can
	// close the server's side, and a silent connection must not pass that on.
	reading, stopReading := context.WithCancel(ctx)
	defer stopReading()
	chunks := make(chan chunk, maxChunks)
	p.spawn(func() { p.read(reading, d.from, chunks) })
	for c := range chunks {
		if wait := time.Until(c.due); wait > 0 {
			select {
			case <-time.After(wait):
			case <-ctx.Done():
			}
		}
		if !d.gate.pass(ctx) || !d.admit(c.data) {
			return
		}
		data, last := d.filter(c.data)
		_, err := d.to.Write(data)
		if last {
			cut()
		}
		if err != nil {
			return
		}
	}
	if d.gate.pass(ctx) {
		_ = d.to.(*net.TCPConn).CloseWrite()
	}
}

func (p *Proxy) read(ctx context.Context, from net.Conn, chunks chan<- chunk) {
	defer close(chunks)
	buffer := make([]byte, chunkSize)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		oneWay := time.Duration(p.latency.Load()) / 2
		select {
		case chunks <- chunk{data: bytes.Clone(buffer[:n]), due: time.Now().Add(oneWay)}:
		case <-ctx.Done():
			return
		}
	}
}

// gate holds back one direction of all connections. The zero value is open.
type gate struct {
	opened atomic.Pointer[chan struct{}] // nil while the gate is open
}

func (g *gate) shut() {
	opened := make(chan struct{})
	g.opened.CompareAndSwap(nil, &opened)
}

func (g *gate) open() {
	if opened := g.opened.Swap(nil); opened != nil {
		close(*opened)
	}
}

// pass waits until the gate is open. It returns false if ctx has ended.
func (g *gate) pass(ctx context.Context) bool {
	if opened := g.opened.Load(); opened != nil {
		select {
		case <-*opened:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}
