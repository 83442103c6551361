package mongostore_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
)

// The read concern snapshot would read from before the oldest write that is still under way.
func TestWorkFindsWhatOneNodeHasAcknowledged(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, mongotest.StartReplicaSet(t, send)).migrated()
	shop := a.replica(a.node.URL()+"&w=1", options.Client())
	const hang = `{"configureFailPoint": "hangAfterCollectionInserts", "mode": %q, "data": {"collectionNS": "%s.slow"}}`
	a.node.Must(t, send, fmt.Sprintf(hang, "alwaysOn", a.db.Name()))
	testkit.Start(t, func(ctx context.Context) error {
		_, err := shop.db.Collection("slow").InsertOne(ctx, bson.M{})
		return err
	})
	a.node.Must(t, send, `{"waitForFailPoint": "hangAfterCollectionInserts", "timesEntered": 1, "maxTimeMS": 60000}`)
	require.NoError(t, shop.pay(t.Context()))
	assert.NoError(t, a.run(t.Context(), "k", func(ctx context.Context) error {
		defer a.node.Must(t, send, fmt.Sprintf(hang, "off", a.db.Name()))
		return a.db.Collection("payments").FindOne(ctx, bson.M{}).Err()
	}))
}

func TestWorkReadsOneSnapshot(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	require.NoError(t, a.run(t.Context(), "k", func(ctx context.Context) error {
		require.NoError(t, a.pay(t.Context()))
		payments, err := a.db.Collection("payments").CountDocuments(ctx, bson.M{})
		assert.Zero(t, payments)
		return err
	}))
}
