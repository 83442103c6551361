package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/eclipse/paho.golang/paho/session/state"
)

const (
	connectTimeout    = 10 * time.Second
	disconnectTimeout = 5 * time.Second
	keepAliveSeconds  = 15
)

// connection is one network connection of a session, which the broker keeps across connections.
type connection struct {
	subscription Subscription
	prefetch     uint16
	deliveries   chan<- *Delivery

	socket  net.Conn
	client  *paho.Client
	session *state.State
	open    context.Context // ends with the connection

	mu      sync.Mutex
	pending []*paho.Publish        // the broker has no ack of these, which are in the order of arrival
	acked   map[*paho.Publish]bool // those of pending that wait for an earlier one
}

// manualSession keeps paho from acking on receipt. Paho's own EnableManualAcknowledgment sends
// acks on a timer and drops the rest at a disconnect, so each clean stop would cause duplicates.
type manualSession struct {
	*state.State
	lost context.CancelCauseFunc
}

func (manualSession) Ack(*packets.Publish) error { return nil }

// ConnectionLost is paho's only notice of a loss that doesn't wait for OnPublishReceived to return.
func (s manualSession) ConnectionLost(d *packets.Disconnect) error {
	if d != nil {
		s.lost(fmt.Errorf("the broker has disconnected: %s", d.Reason()))
	} else {
		s.lost(errors.New("the connection to the broker has ended"))
	}
	return s.State.ConnectionLost(d)
}

// connect resumes the session, or begins it, and subscribes.
func connect(ctx context.Context, s Subscription, prefetch uint16, deliveries chan<- *Delivery) (*connection, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	socket, err := s.Dial(ctx)
	if err != nil {
		return nil, err
	}
	open, lost := context.WithCancelCause(context.WithoutCancel(ctx))
	c := &connection{
		subscription: s, prefetch: prefetch, deliveries: deliveries,
		socket: socket, session: state.NewInMemory(), open: open, acked: make(map[*paho.Publish]bool),
	}
	c.client = paho.NewClient(paho.ClientConfig{
		Conn:              packets.NewThreadSafeConn(socket),
		Session:           manualSession{State: c.session, lost: lost},
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){c.receive},
	})
	context.AfterFunc(open, func() { _ = c.session.Close() }) // ends the wait for a dead letter's confirmation
	if err := c.logIn(ctx); err != nil {                      // paho has closed the socket
		lost(err)
		return nil, err
	}
	if err := c.subscribe(ctx); err != nil {
		c.disconnect() // messages of the session may have been handled already
		return nil, err
	}
	return c, nil
}

func (c *connection) logIn(ctx context.Context) error {
	s, never := c.subscription, uint32(math.MaxUint32)
	_, err := c.client.Connect(ctx, &paho.Connect{
		ClientID: s.ClientID, KeepAlive: keepAliveSeconds,
		Username: s.Username, UsernameFlag: s.Username != "",
		Password: []byte(s.Password), PasswordFlag: s.Password != "",
		Properties: &paho.ConnectProperties{SessionExpiryInterval: &never, ReceiveMaximum: &c.prefetch, RequestProblemInfo: true},
	})
	return err
}

func (c *connection) subscribe(ctx context.Context) error {
	topic := c.subscription.Topic
	granted, err := c.client.Subscribe(ctx, &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{
		{Topic: topic, QoS: 1, RetainHandling: packets.RetainDoNotSend}, // or each connection would get the retained message
	}})
	if err == nil && !slices.Equal(granted.Reasons, []byte{packets.SubackGrantedQoS1}) {
		return fmt.Errorf("the broker grants QoS %d for %q, but redelivery needs QoS 1", granted.Reasons, topic)
	}
	return err
}

// receive is called by paho for one message after the other.
func (c *connection) receive(p paho.PublishReceived) (bool, error) {
	if p.Packet.QoS > 0 {
		c.mu.Lock()
		c.pending = append(c.pending, p.Packet)
		c.mu.Unlock()
	}
	c.deliver(p.Packet)
	return true, nil
}

// deliver hands msg to the Receiver, unless the connection ends first.
func (c *connection) deliver(msg *paho.Publish) {
	select {
	case c.deliveries <- &Delivery{conn: c, msg: msg, settling: make(chan struct{}, 1)}:
	case <-c.open.Done():
	}
}

// ack sends the acks that are due. MQTT requires them in the order in which the messages arrived.
func (c *connection) ack(ctx context.Context, msg *paho.Publish) error {
	if msg.QoS == 0 { // its publisher has asked for no acks
		return nil
	}
	defer c.closeWith(ctx)()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acked[msg] = true
	for len(c.pending) > 0 && c.acked[c.pending[0]] {
		first := c.pending[0]
		c.pending = c.pending[1:]
		delete(c.acked, first)
		if err := c.session.Ack(first.Packet()); err != nil {
			_ = c.socket.Close() // the broker sends the message again
			return err
		}
	}
	return nil
}

// closeWith closes the connection if ctx ends before stop is called. Paho's writes take no context.
func (c *connection) closeWith(ctx context.Context) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = c.socket.Close() })
}

// wait returns why the connection has ended. If ctx ends first, it disconnects.
func (c *connection) wait(ctx context.Context) error {
	select {
	case <-c.open.Done():
	case <-ctx.Done():
		c.disconnect()
	}
	return context.Cause(c.open)
}

// disconnect ignores errors: at worst, the broker sends a handled message again.
func (c *connection) disconnect() {
	ctx, cancel := context.WithTimeout(context.Background(), disconnectTimeout)
	defer cancel()
	defer c.closeWith(ctx)()
	// This changes nothing, but its response shows that the broker has read the last acks.
	_, _ = c.client.Unsubscribe(ctx, &paho.Unsubscribe{Topics: []string{c.subscription.DeadLetterTopic}})
	_ = c.client.Disconnect(&paho.Disconnect{})
}
