package testkit

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

const (
	// These ports lie below the kernel's ephemeral range. So no outgoing connection, and no listener
	// on port 0, takes one while a server boots or restarts.
	firstPort, lastPort = 10_000, 19_999
	// busOffset is added to its port by a node of a Redis cluster, for a second listener.
	busOffset = 10_000
)

// FreePort returns a TCP port of the loopback interface for a server that a test starts. Until the
// test ends it holds the UDP port of that number, so that no other test, in any process, gets the
// port while the server isn't listening.
func FreePort(t testing.TB) string {
	t.Helper()
	var err error
	for range 100 {
		port := firstPort + rand.IntN(lastPort-firstPort+1)
		var reservation net.PacketConn
		if reservation, err = net.ListenPacket("udp", "127.0.0.1:"+strconv.Itoa(port)); err != nil {
			continue
		}
		t.Cleanup(func() { _ = reservation.Close() })
		if err = errors.Join(tryPort(port), tryPort(port+busOffset)); err == nil {
			return strconv.Itoa(port)
		}
	}
	t.Fatalf("no free port from %d to %d: %v", firstPort, lastPort, err)
	return ""
}

func tryPort(port int) error {
	listener, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		return err
	}
	return listener.Close()
}
