package idemamqp

import (
	"slices"

	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A message is dead-lettered and redriven through the default exchange. These headers keep the
// route that it was first published with, since handlers often tell the type of an event by it.
const (
	exchangeHeader   = "idem-exchange"
	routingKeyHeader = "idem-routing-key"
	redrivenToHeader = "idem-redriven-to"
)

// noteRoute adds the headers that restoreRoute reads.
func (msg *outgoing) noteRoute(exchange, key string) {
	if exchange == "" {
		return
	}
	deleteRoute(msg.Headers)
	msg.notes = append(msg.notes, adapter.Header{Name: routingKeyHeader, Value: key}, adapter.Header{Name: exchangeHeader, Value: exchange})
}

// confineRoute makes the noted route count only in the queue that the message goes to, and where the
// broker dead-letters it from there. A consumer may copy all headers to messages of its own.
func (msg *outgoing) confineRoute() {
	noted := slices.ContainsFunc(msg.notes, func(h adapter.Header) bool { return h.Name == exchangeHeader })
	if noted || msg.Headers[exchangeHeader] != nil {
		msg.notes = append(msg.notes, adapter.Header{Name: redrivenToHeader, Value: msg.RoutingKey})
	}
}

// restoreRoute gives a redriven message its first route.
func restoreRoute(msg *amqp.Delivery) {
	exchange, ok := msg.Headers[exchangeHeader].(string)
	if !ok || msg.Exchange != "" {
		return
	}
	queue, confined := msg.Headers[redrivenToHeader].(string)
	if !confined || queue == msg.RoutingKey || msg.Headers[firstDeathQueueHeader] == queue {
		msg.Exchange = exchange
		msg.RoutingKey, _ = msg.Headers[routingKeyHeader].(string)
	}
	deleteRoute(msg.Headers)
}

func deleteRoute(headers amqp.Table) {
	delete(headers, exchangeHeader)
	delete(headers, routingKeyHeader)
	delete(headers, redrivenToHeader)
}

// routeBeforeDeath returns how a message was published before the broker dead-lettered it.
func routeBeforeDeath(msg *amqp.Delivery) (exchange, key string) {
	deaths, _ := msg.Headers[deathsHeader].([]any)
	for _, entry := range deaths {
		death, _ := entry.(amqp.Table)
		queue, _ := death["queue"].(string)
		keys, _ := death["routing-keys"].([]any)
		if msg.Headers[firstDeathQueueHeader] == queue && len(keys) > 0 {
			exchange, _ = death["exchange"].(string)
			key, _ = keys[0].(string)
		}
	}
	return exchange, key
}
