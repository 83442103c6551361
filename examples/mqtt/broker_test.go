package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/servers"
	"github.com/idem-go/idem/internal/testproxy"
)

const patience = time.Minute

// broker is a Mosquitto of one test. The consumer reaches it through a proxy.
type broker struct {
	addr         string
	proxy        *testproxy.Proxy
	subscription Subscription
	publisher    *paho.Client

	mu   sync.Mutex
	dead []*paho.Publish
}

// newBroker returns a broker on which the consumer's session has subscribed.
func newBroker(t testing.TB) *broker {
	b := &broker{addr: startMosquitto(t)}
	b.proxy = testproxy.New(t, b.addr)
	b.subscription = Subscription{
		Dial: func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", b.proxy.Addr())
		},
		ClientID: "billing", Topic: "orders", DeadLetterTopic: "dead/orders",
	}
	conn, err := connect(t.Context(), b.subscription, 1, nil)
	require.NoError(t, err)
	conn.disconnect()
	b.publisher = b.newClient(t, nil)
	return b
}

func startMosquitto(t testing.TB) (addr string) {
	program, err := exec.LookPath("mosquitto")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/mosquitto")
	}
	if err != nil {
		servers.Missing(t, "mosquitto", "PATH", "PATH and /usr/sbin", err)
	}
	for range 5 { // another program may take the port first
		if addr, err = listenOnFreePort(t, program); err == nil {
			return addr
		}
	}
	t.Fatal(err)
	return ""
}

// listenOnFreePort returns when Mosquitto has logged that it is running, or has ended.
func listenOnFreePort(t testing.TB, program string) (addr string, err error) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, free.Close())
	config := filepath.Join(t.TempDir(), "mosquitto.conf")
	settings := fmt.Sprintf("listener %d 127.0.0.1\nallow_anonymous true\nconnection_messages false\n", free.Addr().(*net.TCPAddr).Port)
	require.NoError(t, os.WriteFile(config, []byte(settings), 0o600))

	cmd := exec.CommandContext(t.Context(), program, "-c", config)
	stderr, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	var logged []string
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		if strings.HasSuffix(lines.Text(), " running") {
			go func() { _, _ = io.Copy(io.Discard, stderr) }()
			return free.Addr().String(), nil
		}
		logged = append(logged, lines.Text())
	}
	return "", fmt.Errorf("mosquitto has ended: %q", logged)
}

func (b *broker) newClient(t testing.TB, receive func(*paho.Publish)) *paho.Client {
	socket, err := net.Dial("tcp", b.addr)
	require.NoError(t, err)
	client := paho.NewClient(paho.ClientConfig{
		Conn:          packets.NewThreadSafeConn(socket),
		PacketTimeout: patience,
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
			receive(p.Packet)
			return true, nil
		}},
	})
	_, err = client.Connect(t.Context(), &paho.Connect{ClientID: rand.Text(), CleanStart: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(&paho.Disconnect{}) })
	return client
}

func (b *broker) publish(t testing.TB, ids ...string) {
	for _, id := range ids {
		properties := &paho.PublishProperties{User: paho.UserProperties{{Key: idProperty, Value: id}}}
		_, err := b.publisher.Publish(t.Context(), &paho.Publish{Topic: "orders", QoS: 1, Payload: []byte("body of " + id), Properties: properties})
		require.NoError(t, err)
	}
}

func (b *broker) collectDeadLetters(t testing.TB) {
	client := b.newClient(t, func(letter *paho.Publish) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.dead = append(b.dead, letter)
	})
	_, err := client.Subscribe(t.Context(), &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "dead/orders", QoS: 1}}})
	require.NoError(t, err)
}

// deadLetters returns the dead letters once there are n.
func (b *broker) deadLetters(t testing.TB, n int) (letters []*paho.Publish) {
	eventually(t, func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		letters = slices.Clone(b.dead)
		return len(letters) >= n
	})
	return letters
}

func (b *broker) deadIDs(t testing.TB, n int) (ids []string) {
	for _, letter := range b.deadLetters(t, n) {
		ids = append(ids, letter.Properties.User.Get(idProperty))
	}
	return ids
}

func eventually(t testing.TB, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, patience, 5*time.Millisecond)
}
