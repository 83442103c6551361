package testproxy_test

import (
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testproxy"
	"github.com/stretchr/testify/require"
)

// network is a proxy with a listener behind it.
type network struct {
	*testproxy.Proxy
	t        *testing.T
	listener net.Listener
}

func newNetwork(t *testing.T) network {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	proxy, url := testproxy.ForURL(t, "amqp://guest@"+listener.Addr().String()+"/shop")
	require.Equal(t, "amqp://guest@"+proxy.Addr()+"/shop", url)
	return network{proxy, t, listener}
}

func (n network) keep(conn net.Conn, err error) net.Conn {
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (n network) connect() (client, server net.Conn) {
	return n.keep(net.Dial("tcp", n.Addr())), n.keep(n.listener.Accept())
}

// sendAll sends text and the end of the stream.
func sendAll(conn net.Conn, text string) {
	_, _ = io.WriteString(conn, text)
	_ = conn.(*net.TCPConn).CloseWrite()
}

func readAll(t *testing.T, conn net.Conn) string {
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(time.Minute)))
	data, err := io.ReadAll(conn)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	return string(data)
}

func TestLatencyDoesNotAddUp(t *testing.T) {
	n := newNetwork(t)
	n.SetLatency(time.Second)
	client, server := n.connect()
	request := strings.Repeat("x", 8<<20) // two minutes if each read waited for the one before
	start := time.Now()
	go sendAll(client, request)
	require.Equal(t, len(request), len(readAll(t, server)))
	sendAll(server, "response")
	require.Equal(t, "response", readAll(t, client))
	require.GreaterOrEqual(t, time.Since(start), time.Second)
}

func TestFreezeLosesNothing(t *testing.T) {
	n := newNetwork(t)
	n.Freeze()
	client, server := n.connect()
	sendAll(client, "request")
	require.NoError(t, server.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
	_, err := server.Read(make([]byte, 1))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	n.Restore()
	require.Equal(t, "request", readAll(t, server))
}

func TestCutLosesAFrozenResponse(t *testing.T) {
	n := newNetwork(t)
	client, server := n.connect()
	n.FreezeResponses()
	sendAll(client, "request")
	require.Equal(t, "request", readAll(t, server))
	sendAll(server, "response")
	n.Cut()
	n.Restore()
	require.Empty(t, readAll(t, client))
}

func TestRefuseClosesOldAndNewConnections(t *testing.T) {
	n := newNetwork(t)
	client, _ := n.connect()
	n.Refuse()
	require.Empty(t, readAll(t, client))
	require.Empty(t, readAll(t, n.keep(net.Dial("tcp", n.Addr()))))
	n.Restore()
	client, server := n.connect()
	sendAll(client, "request")
	require.Equal(t, "request", readAll(t, server))
	require.Equal(t, 3, n.Connections())
}

// transfer sends text from one end of a connection, and waits for it at the other.
func transfer(t *testing.T, from, to net.Conn, text string) {
	_, _ = io.WriteString(from, text)
	_, err := io.ReadFull(to, make([]byte, len(text)))
	require.NoError(t, err)
}

func TestFaultsHitOneRoundTrip(t *testing.T) {
	for _, fault := range testproxy.Faults() {
		t.Run(string(fault), func(t *testing.T) {
			n := newNetwork(t)
			client, server := n.connect()
			failed := n.FailAt(2, fault)
			transfer(t, client, server, "a request")
			transfer(t, client, server, "in two parts")
			transfer(t, server, client, "response")
			require.Equal(t, 1, n.RoundTrips())

			if fault == testproxy.CutResponse || fault == testproxy.SilenceResponse {
				transfer(t, client, server, "request")
				_, _ = io.WriteString(server, "lost")
			} else {
				_, _ = io.WriteString(client, "lost")
			}
			<-failed
			require.Empty(t, readAll(t, server))
			if fault.Silent() {
				require.NoError(t, client.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
				_, err := client.Read(make([]byte, 1))
				require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			} else {
				require.Empty(t, readAll(t, client))
			}

			client, server = n.connect()
			transfer(t, client, server, "request")
			transfer(t, server, client, "response")
			require.Equal(t, 3, n.RoundTrips())
		})
	}
}

func TestFailWhenPicksARequest(t *testing.T) {
	n := newNetwork(t)
	client, server := n.connect()
	n.FailWhen(func(request []byte) bool { return string(request) == "commit" }, testproxy.CutRequest)
	transfer(t, client, server, "begin")
	sendAll(client, "commit")
	require.Empty(t, readAll(t, server))
}
