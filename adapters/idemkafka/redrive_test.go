package idemkafka

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/idemdlq"
)

func (c *cluster) redrive(to string, want int) {
	c.t.Helper()
	moved, err := Redrive(c.t.Context(), c.producer, dead, to)
	require.NoError(c.t, err)
	require.Equal(c.t, want, moved)
}

func TestRedriveEndsAlthoughAllFailAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = redriveBatch + 20
		c, runs := newCluster(t, 3), runs{}
		c.redrive(topic, 0)
		c.produce(0, "same key", "other")
		r := rejecting(&runs)
		r.Guard = newGuard(t)
		c.join(WithDeadLetterTopic(dead)).consume(r)
		c.waitForCommit(0, 1)
		c.produce(2, "same key", ids("", n)...)
		c.waitForCommit(2, n)

		c.redrive("", n+1)
		c.waitForCommit(0, 2)
		c.waitForCommit(2, 2*n)
		inOrder := slices.DeleteFunc(runs.Items(), func(id string) bool { return id == "other" })
		assert.Equal(t, slices.Repeat(ids("", n), 2), inOrder)
		assert.Equal(t, n+1, c.size(dead))
	})
}

func TestRedriveMovesAllPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 3, kfake.NumBrokers(1))
		c.produce(0, "", "a", "b")
		c.produce(2, "", "c")
		c.transact(kgo.TryAbort, withID("aborted", nil))
		for _, want := range []int{3, 0} {
			moved, err := Redrive(t.Context(), c.producer, topic, dead)
			require.NoError(t, err)
			assert.Equal(t, want, moved)
			assert.Equal(t, 3, c.size(dead))
		}
	})
}

func TestDeadLettersWithoutALeaderDoNotLookEmpty(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, key := range []kmsg.Key{kmsg.Metadata, kmsg.ListOffsets} {
			c := newCluster(t, 1)
			c.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: dead, Err: kerr.LeaderNotAvailable, Count: -1})
			_, err := Redrive(t.Context(), c.producer, dead, topic)
			require.ErrorContains(t, err, "listing offsets")
		}
	})
}

func TestRedriveKeepsWhatItCouldNotMove(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		require.NoError(t, c.CreateTopic("small", 1, map[string]string{"max.message.bytes": "1000"}))
		for _, size := range []int{10, 2000, 10} {
			require.NoError(t, c.producer.ProduceSync(t.Context(), &kgo.Record{Topic: dead, Value: noise(size)}).FirstErr())
		}
		fails := func(from, to string, want int, text string) {
			t.Helper()
			moved, err := Redrive(t.Context(), c.producer, from, to)
			require.ErrorContains(t, err, text)
			require.Equal(t, want, moved)
		}
		fails(dead, dead, 0, "differ")
		fails("missing", topic, 0, "UNKNOWN_TOPIC")
		fails(dead, "missing", 0, "UNKNOWN_TOPIC")
		fails(dead, "", 0, `its idem-origin is ""`)
		for _, text := range []string{"POLICY_VIOLATION", "compacted topic"} {
			c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DeleteRecords}, Err: kerr.PolicyViolation})
			fails(dead, topic, 0, text)
		}
		fails(dead, "small", 1, "MESSAGE_TOO_LARGE")
		c.redrive(topic, 2)
		assert.Equal(t, []int{0, 1, 2}, []int{c.size(dead), c.size("small"), c.size(topic)})
	})
}

func TestARedriveThatCannotDeleteDuplicatesOnlyOneBatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.produce(0, "", ids("", redriveBatch+1)...)
		_, err := NewDeadLetters(c.producer, topic, dead).Redrive(t.Context(), idemdlq.Filter{}, func(l idemdlq.Letter) {
			if l.ID == "0@0" {
				c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DeleteRecords}})
			}
		})
		require.ErrorIs(t, err, kerr.UnknownServerError)
		assert.Equal(t, []int{redriveBatch + 1, redriveBatch}, []int{c.size(topic), c.size(dead)})
	})
}

func TestADeadLetterIsRedrivenThoughItsPartitionIsGone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Topic: dead, Headers: []kgo.RecordHeader{newHeader("idem-origin", "orders/1@0")}})
		c.redrive("", 1)
	})
}

// Under another id, the groups that have handled the record would handle it again.
func TestADeadLetterStaysIfLookingUpItsIDFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Topic: dead, Headers: []kgo.RecordHeader{newHeader("idem-origin", "orders/0@0")}})
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: topic})
		_, err := Redrive(t.Context(), c.producer, dead, "")
		require.ErrorIs(t, err, kerr.UnknownServerError)
		assert.Equal(t, []int{1, 0}, []int{c.size(dead), c.size(topic)})
	})
}

func TestRedriveChangesTheCodecOnlyIfTheBrokerRefusesTheSize(t *testing.T) {
	type codecs struct {
		client kgo.CompressionCodec
		value  []byte
		want   kgo.CompressionCodecType
	}
	each(t, map[string]codecs{
		"none":                 {kgo.NoCompression(), make([]byte, 6000), kgo.CodecNone},
		"lz4":                  {kgo.Lz4Compression(), make([]byte, 6000), kgo.CodecLz4},
		"too large":            {kgo.NoCompression(), make([]byte, 60_000), kgo.CodecGzip},
		"beyond gzip's window": {kgo.NoCompression(), bytes.Repeat(noise(40_000), 2), kgo.CodecZstd},
	}, func(t *testing.T, tt codecs) {
		c := newTCPCluster(t, 1)
		require.NoError(t, c.CreateTopic("small", 1, map[string]string{"max.message.bytes": "50000"}))
		c.write(&kgo.Record{Topic: dead, Value: tt.value})
		c.producer = c.client(kgo.ProducerBatchCompression(tt.client))
		c.redrive("small", 1)
		assert.EqualValues(t, tt.want, c.records("small")[0].Attrs.CompressionType())
	})
}

func TestTheFirstTimestampIsKeptInAHeader(t *testing.T) {
	r := &kgo.Record{Topic: topic, Timestamp: time.UnixMilli(1234), Headers: []kgo.RecordHeader{newHeader("idem-timestamp", "1")}}
	assert.Equal(t, "1234", header(rejectAndRedrive(rejectAndRedrive(r, topic), topic), "idem-timestamp"))
}

func TestADeadLetterOfAnEarlierReleaseGetsItsIDFromTheOriginal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Value: []byte("order"), Timestamp: time.UnixMilli(1234)})
		redrivenID := func(origin, value string, rejected int64) string {
			c.write(&kgo.Record{Topic: dead, Value: []byte(value), Timestamp: time.UnixMilli(rejected),
				Headers: []kgo.RecordHeader{newHeader("idem-origin", origin)}})
			c.redrive(topic, 1)
			return identify(t, c.records(topic)[c.size(topic)-1])
		}
		assert.Equal(t, "0@0/1234", redrivenID("orders/0@0", "order", 2000))
		assert.Equal(t, "orders.dead/0@1/2000", redrivenID("orders/0@0", "another", 2000))
		assert.Equal(t, "orders.dead/0@2/1000", redrivenID("orders/0@0", "order", 1000), "the topic was recreated")
		assert.Equal(t, "orders.dead/0@3/2000", redrivenID("orders/0@99", "order", 2000))
		assert.Equal(t, "orders.dead/0@4/2000", redrivenID("deleted/0@0", "order", 2000))
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: topic, Err: kerr.TopicAuthorizationFailed})
		assert.Equal(t, "orders.dead/0@5/2000", redrivenID("orders/0@0", "order", 2000))
	})
}

func TestProgressGetsALetterOfAnEarlierReleaseAsItIsListed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Value: []byte("order")})
		c.write(&kgo.Record{Topic: dead, Value: []byte("order"), Headers: []kgo.RecordHeader{newHeader("idem-origin", "orders/0@0")}})
		letters := NewDeadLetters(c.producer, dead, "")
		var listed, moved []idemdlq.Letter
		for letter, err := range letters.List(t.Context(), idemdlq.Filter{}) {
			require.NoError(t, err)
			listed = append(listed, letter)
		}
		_, err := letters.Redrive(t.Context(), idemdlq.Filter{}, func(l idemdlq.Letter) { moved = append(moved, l) })
		require.NoError(t, err)
		require.Len(t, moved, 1)
		require.Equal(t, listed, moved)
	})
}

func TestARecordThatIsMovedBackHasItsOldID(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Value: []byte("order"), Timestamp: time.UnixMilli(1234)})
		c.write(&kgo.Record{Headers: []kgo.RecordHeader{newHeader("idem-id", "event"), newHeader("idem-topic", topic)}})
		for range 2 { // the second time, the records have been redriven before
			_, err := Redrive(t.Context(), c.producer, topic, dead)
			require.NoError(t, err)
			c.redrive(topic, 2)
			back := c.records(topic)
			require.Equal(t, []string{"0@0/1234", "event"}, []string{identify(t, back[0]), identify(t, back[1])})
		}
	})
}

func TestASelectionIsMovedOnlyFromTheStartsOfPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.produce(0, "", "a", "b", "c")
		c.produce(1, "", "d", "e", "f")
		letters, middle := NewDeadLetters(c.producer, topic, dead), idemdlq.Filter{IDs: []string{"0@0", "1@1"}}
		_, err := letters.Redrive(t.Context(), middle, nil)
		require.ErrorIs(t, err, idemdlq.ErrRefused)
		require.ErrorContains(t, err, "1@1 is behind 1@0")
		copied, err := letters.Copy(t.Context(), middle, nil)
		require.NoError(t, err)
		assert.Equal(t, 2, copied)
		unknown := idemdlq.Filter{IDs: []string{"unknown"}}
		_, err = letters.Redrive(t.Context(), unknown, nil)
		require.ErrorIs(t, err, idemdlq.ErrNotFound)
		_, err = letters.Copy(t.Context(), unknown, nil)
		require.ErrorIs(t, err, idemdlq.ErrNotFound)

		for _, filter := range []idemdlq.Filter{{Origin: "elsewhere"}, {IDs: []string{"0@0", "1@0"}}, {Limit: 3}} {
			_, err := letters.Redrive(t.Context(), filter, nil)
			require.NoError(t, err)
		}
		assert.Equal(t, strings.Fields("a e  a d  b c e"), c.values(dead))
		assert.Equal(t, []string{"f"}, c.values(topic))
	})
}

func TestRedriveGoesOnWhenAnotherHasDeletedItsRecords(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.produce(0, "", "a")
		c.produce(1, "", "b", "c")
		c.produce(2, "", "d")
		_, err := NewDeadLetters(c.producer, topic, dead).Redrive(t.Context(), idemdlq.Filter{}, func(l idemdlq.Letter) {
			if l.ID == "0@0" {
				c.produce(0, "", "late")
				for partition, offset := range map[int32]int64{0: 2, 1: 1, 2: 1} {
					require.NoError(t, c.DeleteRecords(topic, partition, offset))
				}
			}
		})
		require.NoError(t, err)
		assert.Equal(t, []string{"a", "c"}, c.values(dead))
	})
}

func TestACanceledRedriveDeletesWhatItHasMoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.produce(0, "", "a", "b")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := NewDeadLetters(c.producer, topic, dead).Redrive(ctx, idemdlq.Filter{}, func(idemdlq.Letter) { cancel() })
		require.ErrorIs(t, err, context.Canceled)
		assert.Equal(t, []string{"a"}, c.values(dead))
		assert.Equal(t, []string{"b"}, c.values(topic))
	})
}

func TestRedriveNamesAMissingPermission(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.write(&kgo.Record{Topic: dead})
		for permission, key := range map[string]kmsg.Key{"Describe": kmsg.ListOffsets, "Delete": kmsg.DeleteRecords, "Read": kmsg.Fetch, "Write": kmsg.Produce} {
			fault := c.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: kerr.TopicAuthorizationFailed, Count: -1})
			_, err := Redrive(t.Context(), c.producer, dead, topic)
			require.ErrorContains(t, err, "permission "+permission)
			fault.Remove()
		}
		assert.Equal(t, []int{1, 0}, []int{c.size(dead), c.size(topic)})
	})
}

func FuzzParseOrigin(f *testing.F) {
	for _, seed := range []string{"orders/3@17", "", "orders", "/1@1", "a/-1@0", "a/99999999999@0"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if at := parseOrigin(text); at != (origin{}) {
			require.True(t, strings.HasPrefix(text, at.topic+"/"))
			require.GreaterOrEqual(t, at.number, int32(0))
			require.Equal(t, at, parseOrigin(NewDelivery(&kgo.Record{Topic: at.topic, Partition: at.number, Offset: at.offset}).String()))
		}
	})
}
