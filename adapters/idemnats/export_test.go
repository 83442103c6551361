package idemnats

import (
	"context"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

type example = func(ctx context.Context, url, stream, consumer, prefix string, handle func(context.Context, *Delivery) error) error

// RunExample starts consume twice, and has it handle a message each time.
func RunExample(t *testing.T, consume example) {
	q, replicas := newReplicatedQueue(t)
	t.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name+"_DEAD_billing") })
	run := func(id string) (dead jetstream.Stream) {
		stop := testkit.Start(t, func(ctx context.Context) error {
			return consume(ctx, q.url(), q.name, consumerName, q.deadPrefix(), succeed)
		})
		q.publish(id)
		q.settled()
		require.NoError(t, stop())
		dead, err := q.js.Stream(t.Context(), q.name+"_DEAD_billing")
		require.NoError(t, err)
		return dead
	}
	dead := run("a")
	require.Equal(t, replicas, dead.CachedInfo().Config.Replicas)
	q.updateStream(dead, func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardNew })
	require.Equal(t, jetstream.DiscardNew, run("b").CachedInfo().Config.Discard, "a start keeps an operator's settings")
}

// RunExampleOnANewServer runs consume for two consumers, with only the stream and the permissions that the
// README names. Each gets a message, its duplicate and one to reject.
func RunExampleOnANewServer(t *testing.T, consume example) {
	js := startServer(t, map[string][]string{
		"admin": {">"}, "billing": printedPermissions(t, "billing"), "shipping": printedPermissions(t, "shipping"),
	})("admin")
	_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Duplicates: 100 * time.Millisecond})
	require.NoError(t, err)
	for _, id := range []string{"a", "a", "bad"} {
		testkit.Eventually(t, "the stream stores the message", func() bool {
			ack, err := js.Publish(t.Context(), "ORDERS", []byte(id), jetstream.WithMsgID(id))
			require.NoError(t, err)
			return !ack.Duplicate
		})
	}
	for _, name := range []string{"billing", "shipping"} {
		var runs testkit.List
		handle := func(_ context.Context, d *Delivery) error {
			id := string(d.Msg().Data())
			runs.Add(id)
			if id == "bad" {
				return idem.WithOutcome(errHandler, idem.Reject)
			}
			return nil
		}
		stop := testkit.Start(t, func(ctx context.Context) error {
			return consume(ctx, "nats://"+name+":test@"+js.Conn().ConnectedAddr(), "ORDERS", name, "dead."+name, handle)
		})
		t.Cleanup(func() { require.NoError(t, stop()) })
		testkit.Eventually(t, name+" has settled all messages", func() bool {
			c, err := js.Consumer(t.Context(), "ORDERS", name)
			return err == nil && c.CachedInfo().Delivered.Stream == 3 && c.CachedInfo().NumAckPending == 0
		})
		require.ElementsMatch(t, []string{"a", "bad"}, runs.Items())
		var dead []string
		for letter, err := range NewDeadLetters(js, "dead."+name).List(t.Context(), idemdlq.Filter{}) {
			require.NoError(t, err)
			dead = append(dead, letter.MessageID)
		}
		require.Equal(t, []string{"bad"}, dead)
	}
}

// RunExampleBesideAFailingReplica runs consume three times. The first replica fails every message, and holds
// as many as it can. The others go on with the example's MaxAckPending, and stop with the server's default.
func RunExampleBesideAFailingReplica(t *testing.T, consume example) {
	const maxUnsettled, backlog = 1000, 100
	q := newQueue(t)
	t.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name+"_DEAD_billing") })
	start := func(result error) (runs *atomic.Int64) {
		runs = new(atomic.Int64)
		stop := testkit.Start(t, func(ctx context.Context) error {
			return consume(ctx, q.url(), q.name, consumerName, q.deadPrefix(), func(context.Context, *Delivery) error {
				runs.Add(1)
				return result
			})
		})
		t.Cleanup(func() { require.NoError(t, stop()) })
		return runs
	}
	published := 0
	publish := func(n int) {
		q.publishAll(make([]string, n))
		published += n
	}
	onlyFailuresAreLeft := func() bool {
		info := q.info()
		return info.Delivered.Stream == uint64(published) && info.NumAckPending == maxUnsettled
	}

	publish(maxUnsettled)
	start(idem.Transient(errHandler))
	testkit.Eventually(t, "the failing replica is full", onlyFailuresAreLeft)

	first, second := start(nil), start(nil)
	testkit.Eventually(t, "both healthy replicas handle messages", func() bool {
		publish(1)
		return first.Load() > 0 && second.Load() > 0
	})
	publish(backlog)
	testkit.Eventually(t, "the healthy replicas finish the backlog", onlyFailuresAreLeft)
	require.EqualValues(t, published-maxUnsettled, first.Load()+second.Load())

	// The control comes last, since each start of a replica overwrites the limit.
	control, err := q.stream.UpdateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: consumerName})
	require.NoError(t, err)
	publish(backlog)
	testkit.Eventually(t, "the consumer has a backlog", func() bool { return q.info().NumPending == backlog })
	_, err = control.Next(jetstream.FetchMaxWait(100 * time.Millisecond))
	require.ErrorIs(t, err, nats.ErrTimeout, "the server delivers nothing")
	require.EqualValues(t, backlog, q.info().NumPending)
}

// printedPermissions returns the subjects in the README's rows for the example's setup and for Run.
func printedPermissions(t *testing.T, consumer string) (subjects []string) {
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	rows := regexp.MustCompile("(?m)^[|] (?:the example|`Run`).*? [|] (?:also )?`(.*)` [|]$")
	for _, row := range rows.FindAllStringSubmatch(string(page), -1) {
		subjects = append(subjects, strings.Split(strings.ReplaceAll(row[1], "billing", consumer), "`, `")...)
	}
	return subjects
}
