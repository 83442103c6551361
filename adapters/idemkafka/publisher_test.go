package idemkafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
)

func TestPublishSinglesOutWhatTheBrokerRefuses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1, sizeLimit(2000))
		results := NewPublisher(c.client(kgo.ProducerLinger(time.Minute))).Publish(t.Context(), []idemoutbox.Message{
			{ID: "empty", Topic: topic},
			{ID: "in the same batch", Topic: topic, Body: noise(3000)},
			{ID: "fits alone", Topic: topic, Body: noise(1500)},
			{ID: "impossible", Topic: "no spaces"},
			{ID: "not yet", Topic: "missing"},
		})
		for i, want := range []error{nil, kerr.MessageTooLarge, nil, kerr.InvalidTopicException, kerr.UnknownTopicOrPartition} {
			require.ErrorIs(t, results[i], want)
			assert.Equal(t, i == 1 || i == 3, idemoutbox.IsPermanent(results[i]), results[i])
		}
		assert.Equal(t, 2, c.size(topic))
		empty := c.join().next().Msg()
		assert.NotNil(t, empty.Value, "it would be a tombstone")
		assert.Nil(t, empty.Key, "all would go to one partition")
	})
}

func TestTheIDCountsInTheTopicThatAHookChooses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		publisher := NewPublisher(c.producer).WithHook(func(_ context.Context, m idemoutbox.Message, out *kgo.Record) error {
			out.Topic = m.Key
			return nil
		})
		results := publisher.Publish(t.Context(), []idemoutbox.Message{{ID: "a", Topic: "no topic", Key: topic}, {ID: "b", Topic: topic}})
		require.NoError(t, results[0])
		require.ErrorIs(t, results[1], kerr.InvalidTopicException)
		assert.Equal(t, "a", identify(t, c.records(topic)[0]))
	})
}

func TestPublishWithoutAClient(t *testing.T) {
	results := NewPublisher(nil).Publish(t.Context(), []idemoutbox.Message{{Topic: topic}})
	require.ErrorIs(t, results[0], idem.ErrInvalidOption)
}
