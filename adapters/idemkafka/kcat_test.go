package idemkafka

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// mockCluster is librdkafka's mock cluster, with kcat as the other client. Neither shares code with
// franz-go, as kfake does.
type mockCluster struct {
	*cluster             // without kfake
	brokers, topic, dead string
}

func newMockCluster(t *testing.T) *mockCluster {
	brokers := os.Getenv("IDEM_KCAT_BROKERS")
	if brokers == "" {
		t.Skip("IDEM_KCAT_BROKERS is not set: run make test-servers SERVERS=kcat")
	}
	t.Parallel()
	name := testkit.Name()
	c := &mockCluster{cluster: &cluster{t: t}, brokers: brokers, topic: name, dead: name + ".dead"}
	c.kcat("", "-L", "-t", c.topic) // creates it
	c.kcat("", "-L", "-t", c.dead)
	var err error
	c.producer, err = kgo.NewClient(c.connect()...)
	require.NoError(t, err)
	t.Cleanup(c.producer.Close)
	return c
}

func (c *mockCluster) connect(more ...kgo.Opt) []kgo.Opt {
	// The mock cluster speaks only older versions of the protocol.
	return append(more, kgo.SeedBrokers(strings.Split(c.brokers, ",")...), kgo.MaxVersions(kversion.V2_0_0()))
}

func (c *mockCluster) consume(r *Receiver, opts ...Option) (stop func()) {
	return c.run(c.connect(kgo.ConsumerGroup(c.topic), kgo.ConsumeTopics(c.topic)), r, opts...)
}

func (c *mockCluster) kcat(input string, args ...string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testkit.Patience)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "kcat", append([]string{"-F", os.DevNull, "-b", c.brokers}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	require.NoError(c.t, err, stderr.String())
	return string(out)
}

// send produces a line "key:value" to partition 0.
func (c *mockCluster) send(line string, args ...string) {
	c.t.Helper()
	c.kcat(line+"\n", append([]string{"-P", "-t", c.topic, "-p", "0", "-K", ":"}, args...)...)
}

// read returns a line "key:value headers" for each record.
func (c *mockCluster) read(topic string) string {
	c.t.Helper()
	return c.kcat("", "-C", "-t", topic, "-e", "-Z", "-X", "check.crcs=true", "-f", `%k:%s %h\n`)
}

func TestKcatsDuplicatesRunOnce(t *testing.T) {
	c, runs, codecs := newMockCluster(t), runs{}, []string{"none", "gzip", "snappy", "lz4"}
	for _, codec := range codecs {
		for range 2 {
			c.send("customer:"+strings.Repeat("order", 100), "-z", codec, "-H", "ce_source=/shop", "-H", "ce_id="+codec, "-H", "id="+codec)
		}
	}
	c.send("customer:{}", "-H", "id=last")
	stop := c.consume(&Receiver{Guard: newGuard(t), Group: ByKey, Handle: runs.handle}, WithIDFrom(idemid.CloudEvents))
	testkit.Eventually(t, "all records are to be handled", func() bool { return runs.of("last") == 1 })
	stop()
	assert.Equal(t, append(codecs, "last"), runs.Items())

	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group, req.Topics = c.topic, []kmsg.OffsetFetchRequestTopic{{Topic: c.topic, Partitions: []int32{0}}}
	commits, err := req.RequestWith(t.Context(), c.producer)
	require.NoError(t, err)
	assert.EqualValues(t, 2*len(codecs)+1, commits.Topics[0].Partitions[0].Offset)
}

func TestKcatReadsTheOutbox(t *testing.T) {
	c := newMockCluster(t)
	publisher := NewPublisher(c.producer).WithHook(func(_ context.Context, m idemoutbox.Message, out *kgo.Record) error {
		out.Headers = append(out.Headers, newHeader("ce_id", m.ID))
		return nil
	})
	msg := idemoutbox.Message{ID: "a", Topic: c.topic, Key: "customer", Body: []byte("paid"), Headers: map[string]string{"tenant": "Söhne"}}
	require.NoError(t, publisher.Publish(t.Context(), []idemoutbox.Message{msg})[0])
	assert.Equal(t, "customer:paid tenant=Söhne,idem-topic="+c.topic+",idem-id=a,ce_id=a\n", c.read(c.topic))
}

func TestAPublisherCanKeepKcatsPartitions(t *testing.T) {
	partitioner := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(func(key []byte, partitions int) int {
		return int(crc32.ChecksumIEEE(key) % uint32(partitions))
	}))
	c, lines, msgs := newMockCluster(t), "", make([]idemoutbox.Message, 100)
	client, err := kgo.NewClient(c.connect(partitioner)...)
	require.NoError(t, err)
	defer client.Close()
	for i := range msgs {
		msgs[i] = idemoutbox.Message{ID: fmt.Sprint(i), Topic: c.topic, Key: fmt.Sprint("account", i)}
		lines += msgs[i].Key + ":paid\n"
	}
	c.kcat(lines, "-P", "-t", c.topic, "-K", ":")
	require.Equal(t, make([]error, len(msgs)), NewPublisher(client).Publish(t.Context(), msgs))
	places := strings.Fields(c.kcat("", "-C", "-t", c.topic, "-e", "-f", `%k@%p\n`))
	require.Len(t, places, 2*len(msgs))
	slices.Sort(places)
	assert.Len(t, slices.Compact(places), len(msgs), "each key has one partition")
}

func TestKcatReadsADeadLetterAndItsCopy(t *testing.T) {
	c, runs := newMockCluster(t), runs{}
	c.send("customer:order", "-H", "tenant=a")
	var fixed atomic.Bool
	c.consume(&Receiver{Handle: func(_ context.Context, d *Delivery) error {
		runs.add(d.defaultID())
		if fixed.Load() {
			return nil
		}
		return idem.WithOutcome(errHandler, idem.Reject)
	}}, WithDeadLetterTopic(c.dead))
	testkit.Eventually(t, "the record is to be rejected", func() bool { return len(runs.Items()) == 1 && c.read(c.dead) != "" })
	assert.Regexp(t, "^customer:order tenant=a,idem-origin="+c.topic+"/0@0,.*idem-error=.*bank is closed\n$", c.read(c.dead))

	fixed.Store(true)
	letters := NewDeadLetters(c.producer, c.dead, "")
	moved, err := letters.Redrive(t.Context(), idemdlq.Filter{}, nil)
	require.ErrorContains(t, err, "deleting", "the mock cluster has no DeleteRecords")
	assert.Zero(t, moved)
	copied, err := letters.Copy(t.Context(), idemdlq.Filter{Origin: c.topic}, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, copied)
	testkit.Eventually(t, "the copy is to run with the same id", func() bool { return runs.of(runs.Items()[0]) == 2 })
	assert.Regexp(t, `^customer:order tenant=a\ncustomer:order tenant=a,idem-first-id=\S+,idem-timestamp=\d+\n$`, c.read(c.topic))
}
