package idemkafka

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

func identify(t *testing.T, r *kgo.Record, opts ...Option) string {
	t.Helper()
	identity, err := NewDelivery(r, opts...).Identity()
	require.NoError(t, err)
	return identity.ID
}

// rejectAndRedrive returns the record as it arrives in the topic to.
func rejectAndRedrive(r *kgo.Record, to string) *kgo.Record {
	letter := NewDelivery(r, WithDeadLetterTopic(dead)).deadLetters(errHandler)[0]
	again := redriven(letter, place{r.Topic, r.Partition}, to)[0]
	again.Partition, again.Offset, again.Timestamp = 0, r.Offset+1, r.Timestamp.Add(time.Second)
	return again
}

// An idem-id from another topic is ignored.
func TestRecordsThatInheritAnIDAreAllHandled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log, runs := newCluster(t, 1, kfake.SeedTopics(1, "carts")), &testkit.Log{}, runs{}
		for _, id := range ids("cart", 10) {
			require.NoError(t, NewPublisher(c.producer).Publish(t.Context(), []idemoutbox.Message{{ID: id, Topic: "carts"}})[0])
		}
		for _, cart := range c.records("carts") {
			assert.Equal(t, header(cart, "idem-id"), identify(t, cart))
			c.write(&kgo.Record{Headers: cart.Headers}, &kgo.Record{Headers: cart.Headers}, &kgo.Record{Headers: cart.Headers})
		}
		c.run(c.opts(), &Receiver{Guard: newGuard(t), Handle: runs.handle, Logger: warnings(log)})
		c.waitForCommit(0, 30)
		assert.Len(t, runs.Items(), 30)
		assert.Equal(t, 1, strings.Count(log.String(), "WithOutboxID"))
		assert.Equal(t, "cart0", identify(t, c.records(topic)[0], WithOutboxID()), "as for a mirrored topic")
	})
}

// A redriven record keeps its id.
func TestEachGroupHandlesARedrivenRecordOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, handled := newCluster(t, 1), runs{}
		c.produce(0, "", "order")
		groups := []string{group, "shipping", "mail"}
		var fixed atomic.Bool
		for _, name := range groups {
			c.run(c.opts(kgo.ConsumerGroup(name)), &Receiver{Guard: newGuard(t), Handle: func(_ context.Context, d *Delivery) error {
				if name != group && !fixed.Load() {
					return idem.WithOutcome(errHandler, idem.Reject)
				}
				handled.add(name + idOf(d))
				return nil
			}}, WithDeadLetterTopic(dead))
		}
		letters := c.deadLetters(2)
		assert.NotEqual(t, identify(t, letters[0]), identify(t, letters[1]), "a consumer of dead letters sees both")
		fixed.Store(true)
		c.redrive("", 2)
		c.produce(0, "", "last")
		for _, name := range groups {
			testkit.Eventually(t, fmt.Sprintf("%s is to finish", name), func() bool { return handled.of(name+"last") == 1 })
			assert.Equal(t, 1, handled.of(name+"order"), name)
		}
	})
}

func TestAnIDLastsThroughRedrivesToOtherTopics(t *testing.T) {
	r := rejectAndRedrive(&kgo.Record{Topic: topic, Offset: 17, Timestamp: time.UnixMilli(1234)}, "retries")
	assert.Equal(t, "orders/0@17/1234", identify(t, r), "that topic may have a 0@17/1234 of its own")
	assert.Equal(t, "0@17/1234", identify(t, rejectAndRedrive(r, topic)))

	r = rejectAndRedrive(outboxRecord(idemoutbox.Message{ID: "a", Topic: topic}), "retries")
	assert.Equal(t, "a", identify(t, r))
	assert.Equal(t, "a", identify(t, rejectAndRedrive(r, topic)))
}

func TestAFirstIDIsNotInherited(t *testing.T) {
	r := rejectAndRedrive(&kgo.Record{Topic: topic, Value: []byte("order")}, topic)
	for name, derived := range map[string]*kgo.Record{
		"another topic":  {Topic: "items", Value: r.Value, Headers: r.Headers, Offset: 5},
		"another value":  {Topic: topic, Headers: r.Headers, Offset: 5},
		"by the handler": NewDelivery(r).Record(),
	} {
		assert.Equal(t, position(derived), identify(t, derived), name)
	}
}

// sealer stands for a hook that encrypts values.
type sealer struct{}

func (sealer) OnProduceRecordBuffered(r *kgo.Record) { r.Value = append([]byte("sealed "), r.Value...) }

func (sealer) OnFetchRecordBuffered(r *kgo.Record) {
	r.Value = bytes.TrimPrefix(r.Value, []byte("sealed "))
}

func TestTheClientsHooksEncodeADeadLetterOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(kgo.StringRecord("sealed order"))
		m := c.joinWith([]kgo.Opt{kgo.WithHooks(sealer{}), kgo.ManualFlushing()}, WithDeadLetterTopic(dead))
		first := m.next()
		require.NoError(t, first.Reject(t.Context(), errHandler))
		c.producer = m.client
		c.redrive("", 1)
		assert.Equal(t, []string{"sealed order", "sealed order"}, c.values(topic))
		again := m.next()
		assert.Equal(t, first.defaultID(), again.defaultID())
		require.NoError(t, again.Ack(t.Context()))
	})
}

func TestWithIDFrom(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log, runs := newCluster(t, 1), &testkit.Log{}, runs{}
		binary := withID("binary", nil)
		binary.Headers = append(binary.Headers, newHeader("ce_source", "/shop"), newHeader("ce_id", "1"))
		c.write(binary, withID("duplicate", []byte(`{"specversion":"1.0","source":"/shop","id":"1"}`)),
			withID("broken", []byte("{")), withID("plain", []byte("{}")), withID("tombstone", nil))
		c.run(c.opts(), &Receiver{Guard: newGuard(t), Handle: runs.handle, MaxAttempts: 1, Logger: warnings(log)},
			WithIDFrom(idemid.CloudEvents), WithDeadLetterTopic(dead))
		c.waitForCommit(0, 5)
		assert.Equal(t, []string{"binary", "plain", "tombstone"}, runs.Items())
		assert.Equal(t, []string{"{"}, c.values(dead))
		assert.Equal(t, 1, strings.Count(log.String(), "found no id"))
		assert.Equal(t, identify(t, binary), identify(t, binary, WithIDFrom(idemid.Header("dropped"))))

		_, err := NewDelivery(binary, WithIDFrom(nil)).Identity()
		require.ErrorIs(t, err, idem.ErrInvalidOption)
	})
}
