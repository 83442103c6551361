//go:build slow

package mongostore_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	bankAccounts = 16
	bankMessages = 240
	heldMessage  = 40 // its transaction is open when the fault comes
)

// bank is three replicas of a service, each with a consumer and a relay, and their broker.
type bank struct {
	*app
	queues             [3]chan *transfer
	unsettled, retries atomic.Int64
	deadLetters        testkit.List
	holding, resume    chan struct{}

	mu     sync.Mutex
	events []idemoutbox.Message // as they were published
}

// newBank opens the accounts in a's database, and starts the replicas with clients of url.
func newBank(a *app, url string, opts ...mongostore.Option) *bank {
	b := &bank{app: a, holding: make(chan struct{}), resume: make(chan struct{})}
	for i := range bankAccounts {
		_, err := a.db.Collection("accounts").InsertOne(a.t.Context(), bson.M{"_id": i})
		require.NoError(a.t, err)
	}
	hold := sync.OnceFunc(func() {
		close(b.holding)
		select {
		case <-b.resume:
		case <-a.t.Context().Done():
		}
	})
	for i := range b.queues {
		b.queues[i] = make(chan *transfer, 2*bankMessages)
		replica := a.replica(url, options.Client(), opts...)
		receiver := replica.teller(func(message int) {
			if message == heldMessage {
				hold()
			}
		})
		receiver.Observe = func(_ context.Context, e idem.Event) {
			if e.Attempt > 1 {
				b.retries.Add(1)
			}
		}
		testkit.Start(a.t, (&idemoutbox.Relay{Store: replica.outbox, Publisher: b, Logger: quiet}).Run)
		next := func(ctx context.Context) (*transfer, error) {
			select {
			case d := <-b.queues[i]:
				return d, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		testkit.Start(a.t, func(ctx context.Context) error { return receiver.Consume(ctx, 4, next) })
	}
	return b
}

// teller is README's Receiver. Each message counts up its account, and its event has the new count.
func (a *app) teller(beforeCommit func(message int)) *idem.Receiver[*transfer] {
	handle := func(ctx context.Context, d *transfer) error {
		var account struct{ Count int }
		accounts, id := a.db.Collection("accounts"), d.message%bankAccounts
		if _, err := accounts.UpdateByID(ctx, id, bson.M{"$inc": bson.M{"count": 1}}); err != nil {
			return err
		}
		// Only a read shows which read preference the transaction has.
		if err := accounts.FindOne(ctx, bson.M{"_id": id}).Decode(&account); err != nil {
			return err
		}
		err := a.outbox.Enqueue(ctx, idemoutbox.Message{Topic: strconv.Itoa(d.message), Key: strconv.Itoa(id), Body: fmt.Append(nil, account.Count)})
		if err == nil {
			beforeCommit(d.message)
		}
		return err
	}
	return &idem.Receiver[*transfer]{Handle: idemstore.Inbox(a.InTx(), "bank", handle), MaxAttempts: 10, Timeout: 10 * time.Second, Logger: quiet}
}

func (b *bank) deliver(message, replica int) {
	b.unsettled.Add(1)
	b.queues[replica%3] <- &transfer{bank: b, message: message, replica: replica}
}

// deliverRange sends each message to one replica, and each fourth to all.
func (b *bank) deliverRange(from, to int) {
	for message := from; message < to; message++ {
		b.deliver(message, message)
		if message%4 == 0 {
			b.deliver(message, message+1)
			b.deliver(message, message+2)
		}
	}
}

func (b *bank) Publish(_ context.Context, msgs []idemoutbox.Message) []error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.events = append(b.events, msgs...)
	return make([]error, len(msgs))
}

func (b *bank) published() []idemoutbox.Message {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.events
}

// survive sends all messages, with a fault in their midst.
func (b *bank) survive(fault func()) {
	b.deliverRange(0, bankMessages/2)
	testkit.Receive(b.t, "a transaction is open", b.holding)
	fault()
	close(b.resume)
	b.deliverRange(bankMessages/2, bankMessages)
	b.verify(bankMessages)
}

// verify waits for the end. Each message must have counted once, and each account's events must first appear in order.
func (b *bank) verify(messages int) {
	// A transaction that has lost its client or its coordinator keeps its documents for over a minute.
	require.Eventually(b.t, func() bool { return b.unsettled.Load() == 0 }, 5*testkit.Patience, 20*time.Millisecond, "all deliveries are settled")
	require.Empty(b.t, b.deadLetters.Items())
	testkit.Eventually(b.t, "the outbox is empty", func() bool { return b.count("idem_outbox") == 0 })

	seen, topics, counts := map[string]bool{}, map[string]bool{}, map[string]int{}
	for _, e := range b.published() {
		if !seen[e.ID] {
			seen[e.ID], topics[e.Topic] = true, true
			counts[e.Key]++
			require.Equal(b.t, strconv.Itoa(counts[e.Key]), string(e.Body), "the order of account %s", e.Key)
		}
	}
	assert.Equal(b.t, []int{messages, messages, messages}, []int{b.count("idem_claims"), len(seen), len(topics)}, "claims, events, and messages with an event")
	for i := range bankAccounts {
		var account struct{ Count int }
		require.NoError(b.t, b.db.Collection("accounts").FindOne(b.t.Context(), bson.M{"_id": i}).Decode(&account))
		assert.Equal(b.t, counts[strconv.Itoa(i)], account.Count, "account %d", i)
	}
	b.t.Logf("%d messages, %d retries, %d repeated events", messages, b.retries.Load(), len(b.published())-len(seen))
}

// transfer is a delivery of the bank's broker. After a requeue, the next replica gets the message.
type transfer struct {
	bank             *bank
	message, replica int
	outcome          atomic.Uint32
}

func (d *transfer) Identity() (idem.Identity, error) { return idem.ID(strconv.Itoa(d.message)), nil }
func (d *transfer) Settled() idem.Outcome            { return idem.Outcome(d.outcome.Load()) }
func (d *transfer) Lost() bool                       { return false }
func (d *transfer) Ack(context.Context) error        { return d.settle(idem.Ack, func() {}) }

func (d *transfer) Requeue(context.Context, error) error {
	return d.settle(idem.Requeue, func() { d.bank.deliver(d.message, d.replica+1) })
}

func (d *transfer) Reject(_ context.Context, cause error) error {
	return d.settle(idem.Reject, func() { d.bank.deadLetters.Add(fmt.Sprint(d.message, ": ", cause)) })
}

func (d *transfer) settle(outcome idem.Outcome, effect func()) error {
	if d.outcome.CompareAndSwap(uint32(idem.Unsettled), uint32(outcome)) {
		effect()
		d.bank.unsettled.Add(-1)
	}
	return nil
}
