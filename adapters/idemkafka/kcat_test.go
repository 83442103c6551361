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

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

// kcatCluster is Apache Kafka with kcat as the other client, which shares no code with franz-go.
type kcatCluster struct{ *cluster }

func newKcatCluster(t *testing.T) kcatCluster {
	t.Parallel()
	return kcatCluster{newApache(t, 4)}
}

func (c kcatCluster) kcat(input string, args ...string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testkit.Patience)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "kcat", append([]string{"-F", os.DevNull, "-b", kafkaserver.Shared(c.t).Brokers[0]}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	require.NoError(c.t, err, stderr.String())
	return string(out)
}

// send produces a line "key:value" to partition 0.
func (c kcatCluster) send(line string, args ...string) {
	c.t.Helper()
	c.kcat(line+"\n", append([]string{"-P", "-t", c.topic, "-p", "0", "-K", ":"}, args...)...)
}

// read returns a line "key:value headers" for each record.
func (c kcatCluster) read(topic string) string {
	c.t.Helper()
	return c.kcat("", "-C", "-t", topic, "-e", "-Z", "-X", "check.crcs=true", "-f", `%k:%s %h\n`)
}

func TestKcatsDuplicatesRunOnce(t *testing.T) {
	c, runs, codecs := newKcatCluster(t), runs{}, []string{"none", "gzip", "snappy", "lz4"}
	for _, codec := range codecs {
		for range 2 {
			c.send("customer:"+strings.Repeat("order", 100), "-z", codec, "-H", "ce_source=/shop", "-H", "ce_id="+codec, "-H", "id="+codec)
		}
	}
	c.send("customer:{}", "-H", "id=last")
	stop := c.run(c.opts(), &Receiver{Guard: newGuard(t), Group: ByKey, Handle: runs.handle}, WithIDFrom(idemid.CloudEvents))
	testkit.Eventually(t, "all records are to be handled", func() bool { return runs.of("last") == 1 })
	stop()
	assert.Equal(t, append(codecs, "last"), runs.Items())
	assert.EqualValues(t, 2*len(codecs)+1, c.committed(0).Offset)
}

func TestKcatReadsTheOutbox(t *testing.T) {
	c := newKcatCluster(t)
	publisher := NewPublisher(c.client()).WithHook(func(_ context.Context, m idemoutbox.Message, out *kgo.Record) error {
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
	c, lines, msgs := newKcatCluster(t), "", make([]idemoutbox.Message, 100)
	for i := range msgs {
		msgs[i] = idemoutbox.Message{ID: fmt.Sprint(i), Topic: c.topic, Key: fmt.Sprint("account", i)}
		lines += msgs[i].Key + ":paid\n"
	}
	c.kcat(lines, "-P", "-t", c.topic, "-K", ":")
	require.Equal(t, make([]error, len(msgs)), NewPublisher(c.client(partitioner)).Publish(t.Context(), msgs))
	places := strings.Fields(c.kcat("", "-C", "-t", c.topic, "-e", "-f", `%k@%p\n`))
	require.Len(t, places, 2*len(msgs))
	slices.Sort(places)
	assert.Len(t, slices.Compact(places), len(msgs), "each key has one partition")
}

func TestKcatReadsADeadLetterAndItsCopy(t *testing.T) {
	c, runs := newKcatCluster(t), runs{}
	c.send("customer:order", "-H", "tenant=a")
	var fixed atomic.Bool
	c.run(c.opts(), &Receiver{Handle: func(_ context.Context, d *Delivery) error {
		runs.add(d.defaultID())
		if fixed.Load() {
			return nil
		}
		return idem.WithOutcome(errHandler, idem.Reject)
	}}, WithDeadLetterTopic(c.dead))
	testkit.Eventually(t, "the record is to be rejected", func() bool { return len(runs.Items()) == 1 && c.read(c.dead) != "" })
	assert.Regexp(t, "^customer:order tenant=a,idem-origin="+c.topic+"/0@0,.*idem-error=.*bank is closed\n$", c.read(c.dead))

	fixed.Store(true)
	moved, err := NewDeadLetters(c.client(), c.dead, "").Redrive(t.Context(), idemdlq.Filter{}, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, moved)
	assert.Empty(t, c.read(c.dead))
	testkit.Eventually(t, "the copy is to run with the same id", func() bool { return runs.of(runs.Items()[0]) == 2 })
	assert.Regexp(t, `^customer:order tenant=a\ncustomer:order tenant=a,idem-first-id=\S+,idem-timestamp=\d+\n$`, c.read(c.topic))
}
