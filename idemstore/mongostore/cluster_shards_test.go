//go:build slow

package mongostore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestTwoShards(t *testing.T) {
	c := mongotest.StartSharded(t, send)
	fresh := func(t *testing.T) *app {
		c.Large.Heal(t)
		a := newAppOnShard(t, c, c.Large)
		for _, collection := range []string{"idem_claims", "accounts"} {
			c.Router.Must(t, send, shardCommand(a, collection, `{"_id": "hashed"}`))
		}
		return a
	}
	t.Run("suites", func(t *testing.T) { runSuites(t, fresh(t)) })
	t.Run("the outbox can't be sharded", func(t *testing.T) {
		_, err := send(t.Context(), c.Router.URL(), shardCommand(newAppOnShard(t, c, c.Small), "idem_outbox", `{"_id": "hashed"}`))
		assert.ErrorContains(t, err, "unique index")
	})
	t.Run("a prepared event isn't overtaken", func(t *testing.T) { testPreparedEvent(t, c) })
	withEachClient(t, "killed primary", func(t *testing.T, settings string) {
		b := newBank(fresh(t), "mongodb://"+c.Router.Addr+"/?heartbeatFrequencyMS=500"+settings)
		b.survive(func() { c.Large.Primary(t).Kill() })
		small := newAppAt(t, c.Small.URL(), b.db.Name())
		for _, collection := range []string{"idem_claims", "accounts"} {
			assert.NotContains(t, []int{0, b.count(collection)}, small.count(collection), "%s must be on both shards", collection)
		}
	})
}

// newAppOnShard is migrated, and has its unsharded collections on that shard.
func newAppOnShard(t *testing.T, c *mongotest.Sharded, shard *mongotest.ReplicaSet) *app {
	a := newAppOn(t, c.Router)
	c.Router.Must(t, send, fmt.Sprintf(`{"enableSharding": %q, "primaryShard": %q}`, a.db.Name(), shard.Name))
	return a.migrated()
}

func shardCommand(a *app, collection, key string) string {
	return fmt.Sprintf(`{"shardCollection": "%s.%s", "key": %s}`, a.db.Name(), collection, key)
}

// A transaction has committed on its account's shard, and is still prepared on the outbox's. The account's next
// transaction commits on both.
func testPreparedEvent(t *testing.T, c *mongotest.Sharded) {
	a, ctx, outboxNode := newAppOnShard(t, c, c.Small), t.Context(), c.Small.Primary(t)
	accounts := a.db.Client().Database(newAppOnShard(t, c, c.Large).db.Name()).Collection("accounts")
	_, err := accounts.InsertOne(ctx, bson.M{"last": "none"})
	require.NoError(t, err)
	change := func(id string) func(context.Context) error {
		return func(ctx context.Context) error {
			if _, err := accounts.UpdateOne(ctx, bson.M{}, bson.M{"$set": bson.M{"last": id}}); err != nil {
				return err
			}
			return a.outbox.Enqueue(ctx, idemoutbox.Message{ID: id, Topic: "paid", Key: "account"})
		}
	}

	// The shard of a transaction's first write coordinates it. The failpoint stops only commits from another node.
	const failCommits = `{"configureFailPoint": "failCommand", "mode": %q,
		"data": {"failCommands": ["commitTransaction"], "errorCode": 8, "failInternalCommands": true}}`
	outboxNode.Must(t, send, fmt.Sprintf(failCommits, "alwaysOn"))
	defer outboxNode.Must(t, send, fmt.Sprintf(failCommits, "off"))
	first, fetched := make(chan error, 1), make(chan error, 1)
	go func() { first <- a.withTransaction(ctx, change("first")) }()
	testkit.Eventually(t, "the account has changed", func() bool { return accounts.FindOne(ctx, bson.M{"last": "first"}).Err() == nil })
	require.NoError(t, a.run(ctx, "second", change("second")))

	var page idemoutbox.Page
	go func() {
		var err error
		page, err = a.outbox.Fetch(ctx, everything)
		fetched <- err
	}()
	testkit.Eventually(t, "the fetch waits, or has returned", func() bool {
		waiting := outboxNode.Must(t, send, `{"currentOp": 1, "ns": {"$regex": "idem_outbox$"}, "prepareReadConflicts": {"$gt": 0}}`)
		return len(fetched) > 0 || strings.Contains(waiting, "prepareReadConflicts")
	})
	outboxNode.Must(t, send, fmt.Sprintf(failCommits, "off"))
	require.NoError(t, errors.Join(testkit.Receive(t, "the commit", first), testkit.Receive(t, "the fetch", fetched)))
	require.Len(t, page.Records, 1)
	assert.Equal(t, "first", page.Records[0].ID)
}
