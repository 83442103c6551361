package idemkafka

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// noise returns bytes that can't be compressed.
func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

// rejecting returns a receiver that rejects all but the record "good".
func rejecting(runs *runs) *Receiver {
	return &Receiver{MaxAttempts: 3, Handle: func(_ context.Context, d *Delivery) error {
		if runs.add(idOf(d)); idOf(d) == "good" {
			return nil
		}
		return idem.WithOutcome(fmt.Errorf("declined: %x", noise(500)), idem.Reject)
	}}
}

func sizeLimit(bytes int) kfake.Opt {
	return kfake.BrokerConfigs(map[string]string{"message.max.bytes": fmt.Sprint(bytes)})
}

func TestWhatFittedItsTopicFitsTheDeadLettersAndBack(t *testing.T) {
	const overhead = 77 // of a batch with one such record, in the small topics
	type sizes struct {
		limit   int
		value   []byte
		headers int
		warned  bool
	}
	each(t, map[string]sizes{
		"at the client's limit":  {1 << 20, noise(999_900), 5, false},
		"only if compressed":     {1 << 20, bytes.Repeat([]byte("order"), 2<<20/5), 5, false},
		"room for a short error": {2000, noise(2000 - overhead - 200), 5, true},
		"room for the id":        {2000, noise(2000 - overhead - 90), 3, true},
		"room for the origin":    {2000, noise(2000 - overhead - 30), 2, true},
		"no room":                {2000, noise(2000 - overhead), 1, true},
	}, func(t *testing.T, tt sizes) {
		c, runs, log := newTCPCluster(t, 1, sizeLimit(tt.limit)), runs{}, &testkit.Log{}
		producer := c.client(kgo.DefaultProduceTopic(topic), kgo.ProducerBatchMaxBytes(4<<20))
		require.NoError(t, producer.ProduceSync(t.Context(), withID("big", tt.value)).FirstErr())
		c.produce(0, "", "good")
		c.run(c.opts(), rejecting(&runs), WithDeadLetterTopic(dead), WithLogger(warnings(log)))
		c.waitForCommit(0, 2)
		assert.Equal(t, []string{"big", "good"}, runs.Items())
		assert.Equal(t, tt.warned, strings.Contains(log.String(), "no room"))

		c.redrive(topic, 1)
		c.waitForCommit(0, 3)
		letter := c.deadLetters(1)[0]
		assert.True(t, bytes.Equal(tt.value, letter.Value))
		assert.Len(t, letter.Headers, tt.headers)
	})
}

func TestTheReadIDIsTheFirstToBeLeftOut(t *testing.T) {
	c, long := newTCPCluster(t, 1, sizeLimit(2000)), fmt.Sprintf("%x", noise(2000)[1500:])
	producer := c.client(kgo.DefaultProduceTopic(topic))
	for _, size := range []int{1500, 100} {
		require.NoError(t, producer.ProduceSync(t.Context(), withID("a", noise(size))).FirstErr())
	}
	reject := &Receiver{Handle: func(context.Context, *Delivery) error { return idem.WithOutcome(errHandler, idem.Reject) }}
	c.run(c.opts(), reject, WithDeadLetterTopic(dead), WithID(func(*kgo.Record) (string, error) { return long, nil }))
	for _, letter := range c.deadLetters(2) {
		assert.Equal(t, len(letter.Value) == 100, header(letter, "idem-read-id") == long)
		assert.Contains(t, header(letter, "idem-error"), errHandler.Error())
	}
}

func TestADeadLetterDoesNotGrowWhenItIsRejectedAgain(t *testing.T) {
	first := delivered(t, withID("a", nil)).deadLetters(errHandler)[0]
	assert.Equal(t, first, delivered(t, first).deadLetters(errHandler)[0])
}

func TestARejectionWaitsForAMissingTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs, log := newCluster(t, 1), runs{}, &testkit.Log{}
		c.produce(0, "", "a")
		r := rejecting(&runs)
		r.Logger = warnings(log)
		c.run(c.opts(), r, WithDeadLetterTopic("late"))
		log.Await(t, "UNKNOWN_TOPIC")
		c.waitForCommit(0, 0)
		require.NoError(t, c.CreateTopic("late", 1, nil))
		c.waitForCommit(0, 1)
		assert.Equal(t, 1, runs.of("a"))
		assert.Equal(t, 1, c.size("late"))
	})
}

func TestADeadLetterIsConfirmedWhateverTheClientProducesLike(t *testing.T) {
	simulateEach(t, map[string][]kgo.Opt{
		"no acks":         {kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()},
		"transactions":    {kgo.TransactionalID("billing")},
		"manual flushing": {kgo.ManualFlushing()},
		"one topic":       {kgo.DefaultProduceTopic(topic), kgo.DefaultProduceTopicAlways()},
	}, func(t *testing.T, opts []kgo.Opt) {
		c := newCluster(t, 1, withSASL...)
		c.producer = c.client(password("secret"), kgo.DefaultProduceTopic(topic))
		c.produce(0, "", "a")
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: dead})
		c.joinWith(append(opts, password("secret")), WithDeadLetterTopic(dead)).consume(rejecting(&runs{}))
		c.waitForCommit(0, 1)
		assert.Equal(t, 1, c.size(dead))
	})
}
