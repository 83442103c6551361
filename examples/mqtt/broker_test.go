package main

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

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

// startMosquitto returns when Mosquitto has logged that it is running.
func startMosquitto(t testing.TB) (addr string) {
	port, config := testkit.FreePort(t), filepath.Join(t.TempDir(), "mosquitto.conf")
	settings := "listener " + port + " 127.0.0.1\nallow_anonymous true\nconnection_messages false\n"
	require.NoError(t, os.WriteFile(config, []byte(settings), 0o600))

	var log testkit.Log
	cmd := exec.CommandContext(t.Context(), testkit.Program(t, "mosquitto"), "-c", config)
	cmd.Stderr = &log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	log.Await(t, " running\n")
	return "127.0.0.1:" + port
}

func (b *broker) newClient(t testing.TB, receive func(*paho.Publish)) *paho.Client {
	socket, err := net.Dial("tcp", b.addr)
	require.NoError(t, err)
	client := paho.NewClient(paho.ClientConfig{
		Conn:          packets.NewThreadSafeConn(socket),
		PacketTimeout: testkit.Patience,
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
			receive(p.Packet)
			return true, nil
		}},
	})
	_, err = client.Connect(t.Context(), &paho.Connect{ClientID: testkit.Name(), CleanStart: true})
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
	testkit.Eventually(t, "the dead letters", func() bool {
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
