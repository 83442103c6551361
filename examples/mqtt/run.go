package main

import (
	"context"
	"errors"
	"math"
	"net"
	"sync"
	"time"

	"github.com/idem-go/idem"
)

// Subscription says what to consume. Only Username and Password are optional.
type Subscription struct {
	Dial               func(context.Context) (net.Conn, error) // with TLS, if you need it
	ClientID           string                                  // names the session: the same after a restart, another for each replica
	Username, Password string
	Topic              string // a filter; replicas share the messages of $share/GROUP/TOPIC
	DeadLetterTopic    string // Topic must not match it
}

const reconnectDelay = time.Second

// Run consumes the subscription until ctx ends. It reconnects for as long as it takes.
func Run(ctx context.Context, receiver *idem.Receiver[*Delivery], workers int, s Subscription) error {
	if s.Dial == nil || s.ClientID == "" || s.Topic == "" || s.DeadLetterTopic == "" {
		return errors.New("a Subscription needs Dial, ClientID, Topic and DeadLetterTopic")
	}
	link := receiver.NewLink(s.Topic)
	defer link.Close()
	_, unsettled := receiver.Limits(workers)
	prefetch := uint16(min(unsettled, math.MaxUint16))

	// A broker may send more than the prefetch, as Mosquitto 2.0.11 does. Without room for each
	// packet id, paho would stop reading, and miss the confirmations of dead letters.
	deliveries := make(chan *Delivery, math.MaxUint16)

	// The connection outlasts ctx, so that the last handlers can still ack.
	connected, disconnect := context.WithCancel(context.WithoutCancel(ctx))
	var connecting sync.WaitGroup
	connecting.Go(func() { stayConnected(connected, link, s, prefetch, deliveries) })
	defer connecting.Wait()
	defer disconnect()

	return receiver.Consume(ctx, workers, next(deliveries))
}

func next(deliveries <-chan *Delivery) func(context.Context) (*Delivery, error) {
	return func(ctx context.Context) (*Delivery, error) {
		select {
		case d := <-deliveries:
			return d, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// stayConnected makes one connection after the other until ctx ends, and reports each change to link.
func stayConnected(ctx context.Context, link *idem.Link, s Subscription, prefetch uint16, deliveries chan<- *Delivery) {
	for {
		conn, err := connect(ctx, s, prefetch, deliveries)
		if err == nil {
			link.Up(ctx)
			err = conn.wait(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		link.Down(ctx, err)
		select {
		case <-time.After(reconnectDelay):
		case <-ctx.Done():
			return
		}
	}
}
