package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

type handler = func(context.Context, *idemamqp.Delivery) error

func TestTheHandlerLeavesOneBillAndOneEvent(t *testing.T) {
	orm := failTwiceAndDuplicate(t, func(b *billing) handler { return b.handle })
	require.EqualValues(t, 1, countRows(t, orm, "bills"))
	require.EqualValues(t, 1, countRows(t, orm, "idem_outbox"))
}

func TestAWriteWithoutTheContextLeavesABillForEachAttempt(t *testing.T) {
	orm := failTwiceAndDuplicate(t, func(b *billing) handler {
		return func(context.Context, *idemamqp.Delivery) error {
			return b.orm.Create(&bill{}).Error
		}
	})
	require.EqualValues(t, 3, countRows(t, orm, "bills"))
}

// failTwiceAndDuplicate delivers one message twice. The first two attempts fail after the handler
// has done its writes.
func failTwiceAndDuplicate(t *testing.T, newHandler func(*billing) handler) *gorm.DB {
	_, dsn := testkit.PostgresSchema(t)
	orm, db, err := open(dsn, 3)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	store := sqlstore.New(db, sqlstore.PostgreSQL)
	outbox := sqlstore.NewOutbox(db, sqlstore.PostgreSQL, "billing")
	require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context()), orm.AutoMigrate(&bill{})))

	handle := newHandler(&billing{orm: orm, events: outbox.Enqueuer(db), topic: "billed"})
	attempts := 0
	failTwice := func(ctx context.Context, d *idemamqp.Delivery) error {
		err := handle(ctx, d)
		if attempts++; attempts <= 2 {
			return errors.Join(err, errors.New("a later step has failed"))
		}
		return err
	}
	receiver := &idemamqp.Receiver{Handle: idemstore.Inbox(store.InSQLTx(nil), "billing", failTwice), MaxAttempts: 3}
	for range 2 {
		d := idemamqp.NewDelivery("orders", amqp.Delivery{MessageId: "m1", Body: []byte(`{"id": "o1", "cents": 500}`)})
		require.NoError(t, receiver.Receive(t.Context(), d))
	}
	require.Equal(t, 3, attempts)
	return orm
}

func TestServeBillsEachOrderOnceAndRejectsBadOnes(t *testing.T) {
	const good = 3 * workers
	_, dsn := testkit.PostgresSchema(t)
	orders, billed := testkit.Name(), testkit.Name()
	ch := declare(t, orders, billed)
	publish := func(id, body string) {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", orders, false, false, amqp.Publishing{MessageId: id, Body: []byte(body)}))
	}
	for n := range 2 * (good - 1) {
		publish(fmt.Sprint("m", n/2), fmt.Sprintf(`{"id": "o%d", "cents": 500}`, n/2))
	}
	publish("", `{"id": "no message id", "cents": 500}`)
	publish("free", `{"id": "free", "cents": 0}`)
	publish("garbage", `{`)
	publish("reused", `{"id": "o1", "cents": 5}`)
	publish("reused", `{"id": "o1", "cents": 70}`)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	served := make(chan error, 1)
	go func() { served <- serve(ctx, dsn, orders, billed) }()
	orm, db, err := open(dsn, 1)
	require.NoError(t, err)
	defer db.Close()
	testkit.Eventually(t, "all bills, events and dead letters", func() bool {
		// A relay may publish an event again.
		return countMessages(t, ch, orders+".dead") >= 4 && countMessages(t, ch, billed) >= good && countRows(t, orm, "bills") >= good
	})
	stop()
	require.NoError(t, <-served)
	require.Equal(t, 4, countMessages(t, ch, orders+".dead"))
	require.EqualValues(t, good, countRows(t, orm, "bills"))
}

// declare makes queues that are deleted when the test ends.
func declare(t *testing.T, queues ...string) *amqp.Channel {
	conn, err := dial()
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	for _, queue := range queues {
		require.NoError(t, idemamqp.DeclareQueue(conn, queue))
		t.Cleanup(func() {
			_, _ = ch.QueueDelete(queue, false, false, false)
			_, _ = ch.QueueDelete(queue+".dead", false, false, false)
		})
	}
	return ch
}

func countMessages(t *testing.T, ch *amqp.Channel, queue string) int {
	q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(t, err)
	return q.Messages
}

func countRows(t *testing.T, orm *gorm.DB, table string) (n int64) {
	require.NoError(t, orm.Table(table).Count(&n).Error)
	return n
}
