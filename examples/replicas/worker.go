package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	amqp "github.com/rabbitmq/amqp091-go"
)

// work is one consumer process. It takes a while to charge each customer. It reaches RabbitMQ through
// the address in its environment, where connections can be cut, and writes each charge into a file
// that all processes share.
func work(ctx context.Context, queue, guardName string, s scenario) error {
	ledger, err := os.OpenFile(queue, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	guard, done, err := newGuard(ctx, guardName, queueName(queue), s.lease)
	if err != nil {
		return err
	}
	defer done()
	receiver := &idemamqp.Receiver{
		Guard:  guard,
		Logger: slog.New(slog.DiscardHandler), // the faults are on purpose
		Handle: func(_ context.Context, d *idemamqp.Delivery) error {
			time.Sleep(s.charging)
			return note(ledger, charged, d.Msg().MessageId)
		},
	}
	if s.kills > 0 { // otherwise it would only add to the measured CPU time
		receiver.Observe = func(_ context.Context, e idem.Event) {
			if e.Result == idem.Handled {
				_ = note(ledger, handled, e.ID) // the next charge would fail too
			}
		}
	}
	dial := func() (*amqp.Connection, error) { return amqp.Dial(os.Getenv("REPLICAS_AMQP_URL")) }
	return idemamqp.Run(ctx, dial, queueName(queue), receiver, 16)
}

func queueName(ledger string) string { return ledger[strings.LastIndex(ledger, "/")+1:] }

// The steps of an order, in the ledger.
const (
	charged = "charged"
	handled = "handled" // the guard knows of the charge
)

func note(ledger io.Writer, step, order string) error {
	_, err := fmt.Fprintln(ledger, step, order, os.Getpid(), time.Now().UnixMilli())
	return err
}
