// Package link is a network connection that can be cut.
package link

import (
	"io"
	"net"
	"net/url"
	"sync"
)

// Link leads to a server, and can be cut.
type Link struct {
	URL string // of the server, through the link

	listener net.Listener
	server   string

	mu    sync.Mutex
	conns []net.Conn
}

// New returns a link to the server at an address with a port.
func New(server string) (*Link, error) {
	u, err := url.Parse(server)
	if err != nil {
		return nil, err
	}
	l := &Link{server: u.Host}
	if l.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return nil, err
	}
	u.Host = l.listener.Addr().String()
	l.URL = u.String()
	go l.accept()
	return l, nil
}

func (l *Link) accept() {
	for {
		client, err := l.listener.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", l.server)
		if err != nil {
			_ = client.Close()
			continue
		}
		l.mu.Lock()
		l.conns = append(l.conns, client, server)
		l.mu.Unlock()
		go pipe(client, server)
		go pipe(server, client)
	}
}

func pipe(to, from net.Conn) {
	_, _ = io.Copy(to, from)
	_ = to.Close()
}

// Cut closes all connections. What was on its way is lost.
func (l *Link) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		_ = conn.Close()
	}
	l.conns = nil
}

// Close ends the link.
func (l *Link) Close() {
	_ = l.listener.Close()
	l.Cut()
}
