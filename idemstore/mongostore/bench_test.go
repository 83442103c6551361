package mongostore_test

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
)

// BenchmarkInbox compares the rate of an inbox with that of a hand-written transaction, which inserts the
// message's id and makes the same write. They take turns, one message each.
func BenchmarkInbox(b *testing.B) {
	ctx, client := b.Context(), connect(b, mongotest.Shared(b, send).URL())
	db := client.Database(testkit.Name())
	store, handled, payments := mongostore.New(db), db.Collection("handled"), db.Collection("payments")
	require.NoError(b, errors.Join(store.Migrate(ctx), db.CreateCollection(ctx, "handled"), db.CreateCollection(ctx, "payments")))
	pay := func(ctx context.Context) error {
		_, err := payments.InsertOne(ctx, bson.M{"cents": 500})
		return err
	}
	byHand := func(id string) error {
		session, err := client.StartSession()
		if err != nil {
			return err
		}
		defer session.EndSession(ctx)
		_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) {
			if _, err := handled.InsertOne(ctx, bson.M{"_id": id}); err != nil {
				return nil, err
			}
			return nil, pay(ctx)
		}, options.Transaction().SetWriteConcern(writeconcern.Majority()))
		return err
	}
	handle := idemstore.Inbox(store.InTx(), "billing", func(ctx context.Context, _ idem.Delivery) error { return pay(ctx) })
	inbox := func(id string) error { return handle(ctx, idemtest.NewDelivery(id, 0)) }

	ways := [2]func(id string) error{byHand, inbox}
	var took [2]time.Duration
	n := 0
	for b.Loop() {
		n++
		for i := range 2 {
			way, id, began := (i+n)%2, rand.Text(), time.Now()
			require.NoError(b, ways[way](id))
			took[way] += time.Since(began)
		}
	}
	b.ReportMetric(float64(n)/took[0].Seconds(), "hand-msgs/s")
	b.ReportMetric(float64(n)/took[1].Seconds(), "inbox-msgs/s")
	b.ReportMetric(float64(took[0])/float64(took[1]), "inbox/hand")
	b.ReportMetric(0, "ns/op")
}
