//go:build slow

package mongostore_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// weakSettings would lose acked work, if the store inherited them from its client.
const weakSettings = "&w=1&readPreference=secondary&timeoutMS=2000"

func withEachClient(t *testing.T, name string, test func(t *testing.T, settings string)) {
	t.Run(name, func(t *testing.T) {
		t.Run("default client", func(t *testing.T) { test(t, "") })
		t.Run("weak client", func(t *testing.T) { test(t, weakSettings) })
	})
}

func newAppAt(t *testing.T, url, database string) *app {
	return (&app{t: t}).open(url, database, options.Client())
}

// newAppOnSet is migrated, on a set whose nodes all run again.
func newAppOnSet(t *testing.T, set *mongotest.ReplicaSet) *app {
	set.Heal(t)
	return newAppAt(t, set.URL(), testkit.Name()).migrated()
}

func TestThreeNodes(t *testing.T) {
	set := mongotest.StartThreeNodes(t, send, mongotest.NoElections)
	withEachClient(t, "no fault", func(t *testing.T, settings string) {
		newBank(newAppOnSet(t, set), set.URL()+settings).survive(func() {})
	})
	withEachClient(t, "killed consumer", func(t *testing.T, settings string) {
		b := newBank(newAppOnSet(t, set), set.URL()+settings)
		const lifetime = `{"setParameter": 1, "transactionLifetimeLimitSeconds": %d}`
		set.Primary(t).Must(t, send, fmt.Sprintf(lifetime, 8))
		defer set.Primary(t).Must(t, send, fmt.Sprintf(lifetime, 60))
		b.survive(func() { killAConsumer(t, set.URL()+settings, b.db.Name()) })
	})
	for _, fault := range []testproxy.Fault{testproxy.CutRequest, testproxy.CutResponse} {
		withEachClient(t, string(fault), func(t *testing.T, settings string) {
			proxy, url := testproxy.ForURL(t, set.Primary(t).URL())
			var commits atomic.Int64
			lose(proxy, "commitTransaction", fault, func() bool { return commits.Add(1)%20 < 3 })
			newBank(newAppOnSet(t, set), url+settings).survive(func() {})
			assert.Greater(t, commits.Load(), int64(bankMessages))
		})
	}
	t.Run("no secondaries", func(t *testing.T) { testWithoutSecondaries(t, newAppOnSet(t, set), set) })
}

func TestFailovers(t *testing.T) {
	set := mongotest.StartThreeNodes(t, send, mongotest.QuickElections)
	withEachClient(t, "step-down", func(t *testing.T, settings string) {
		newBank(newAppOnSet(t, set), set.URL()+settings).survive(func() {
			set.Primary(t).Must(t, send, `{"replSetStepDown": 5, "secondaryCatchUpPeriodSecs": 0, "force": true}`)
		})
	})
	withEachClient(t, "killed primary", func(t *testing.T, settings string) {
		newBank(newAppOnSet(t, set), set.URL()+settings).survive(func() { set.Primary(t).Kill() })
	})
	t.Run("seq rises through a failover", func(t *testing.T) { testSeqRises(t, newAppOnSet(t, set), set) })
}

// killAConsumer kills a process in the transaction of the last message, which the broker has yet to send to the others.
func killAConsumer(t *testing.T, url, database string) {
	var output testkit.Log
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestConsumerToBeKilled$")
	cmd.Env = append(os.Environ(), "IDEM_VICTIM_URL="+url, "IDEM_VICTIM_DATABASE="+database)
	cmd.Stdout, cmd.Stderr = &output, os.Stderr
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	defer stdin.Close()
	require.NoError(t, cmd.Start())
	output.Await(t, "in the transaction")
	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait())
}

func TestConsumerToBeKilled(t *testing.T) {
	url := os.Getenv("IDEM_VICTIM_URL")
	if url == "" {
		t.Skip("this is the child process of TestThreeNodes")
	}
	receiver := newAppAt(t, url, os.Getenv("IDEM_VICTIM_DATABASE")).teller(func(int) {
		fmt.Println("in the transaction")
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1) // the parent has gone
	})
	require.NoError(t, receiver.Receive(t.Context(), &transfer{bank: new(bank), message: bankMessages - 1}))
}

// A failover would undo what is on the primary alone, so nothing of it may be acked, published or reported.
func testWithoutSecondaries(t *testing.T, a *app, set *mongotest.ReplicaSet) {
	ctx, url, primary := t.Context(), set.URL()+weakSettings, set.Primary(t)
	timeout := mongostore.WithCallTimeout(2 * time.Second)
	b, weak := newBank(a, url, timeout), a.replica(url, options.Client(), timeout)
	b.deliver(0, 0)
	b.verify(1)
	require.NoError(t, a.pay(ctx)) // a majority then has the deletion of that event too
	for _, n := range set.Nodes {
		if n != primary {
			n.Kill()
		}
	}

	b.deliver(1, 0)
	testkit.Eventually(t, "the primary has committed, or the message is settled", func() bool { return a.count("idem_outbox") == 1 || b.unsettled.Load() == 0 })
	b.deliver(1, 1)
	assert.Error(t, weak.run(ctx, "work", weak.pay), "new work")
	assert.Error(t, weak.run(ctx, "work", weak.pay), "its duplicate")
	_, err := weak.Claim(ctx, claimOf("alone"), long)
	assert.Error(t, err, "a claim outside of a transaction")

	patient := a.replica(url, options.Client())
	_, found, err := patient.Lookup(ctx, claimOf("alone").ID)
	require.NoError(t, err)
	assert.False(t, found)
	assert.Empty(t, patient.fetch(everything))
	assert.EqualValues(t, 2, b.unsettled.Load())
	for _, e := range b.published() {
		assert.Equal(t, "0", e.Topic)
	}

	set.Heal(t)
	for _, name := range []string{"work", "alone"} { // the bank counts the claims
		_, err = a.Forget(ctx, claimOf(name).ID)
		require.NoError(t, err)
	}
	b.deliver(2, 2)
	b.verify(3)
}

// The cluster's clock is put ahead of the machine's, as by a primary whose clock is fast. Otherwise time alone
// would raise seq.
func testSeqRises(t *testing.T, a *app, set *mongotest.ReplicaSet) {
	ahead := bson.Timestamp{T: uint32(time.Now().Add(long).Unix())}
	clock, err := bson.Marshal(bson.M{"$clusterTime": bson.M{"clusterTime": ahead, "signature": bson.M{"hash": make([]byte, 20), "keyId": int64(0)}}})
	require.NoError(t, err)
	session, err := a.db.Client().StartSession()
	require.NoError(t, err)
	defer session.EndSession(t.Context())
	require.NoError(t, session.AdvanceClusterTime(clock))
	require.NoError(t, a.pay(mongo.NewSessionContext(t.Context(), session)))

	a.commitEvents("before")
	set.Primary(t).Kill()
	set.Primary(t)
	a = a.replica(set.URL(), options.Client()) // a new client doesn't tell the new primary the time
	a.commitEvents("after")
	seqs := map[string]int64{}
	for _, rec := range a.fetch(everything) {
		seqs[rec.Key] = rec.Seq
	}
	assert.GreaterOrEqual(t, seqs["before"]>>31, int64(ahead.T))
	assert.Greater(t, seqs["after"], seqs["before"])
}
