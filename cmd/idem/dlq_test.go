package main

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
)

func (q *queues) list(flags ...string) []string {
	return append([]string{"dlq", "list", q.dead}, flags...)
}

func (q *queues) redrive(flags ...string) []string {
	return append(append([]string{"dlq", "redrive", q.dead}, q.to...), flags...)
}

func (q *queues) awaitCount(t *testing.T, want int) {
	t.Helper()
	testkit.Eventually(t, "the queue is to have "+counted(want, "message"), func() bool { return q.count() == want })
}

func messageIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, "m"+strconv.Itoa(i+1))
	}
	return ids
}

func TestDeadLettersAreListedAndRedriven(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		const body = "a\nb\tc\x7f\u202e" // SQS refuses the other control characters
		q.rejectAll(messageIDs(3), "no such customer", body)
		letters := q.json(t, 0, q.list("--origin", q.origin, "--body")...)
		require.Equal(t, []string{"m1", "m2", "m3"}, field(letters, "read_id"))
		require.Equal(t, []any{"attempt 1 failed: no such customer", body}, []any{letters[0]["error"], letters[0]["body"]})
		properties, _ := letters[0]["properties"].(map[string]any)
		require.Equal(t, q.property, properties)
		require.NotContains(t, letters[0]["headers"], "idem-id")

		out := q.run(t, exitUsage, q.redrive("--limit", "2")...)
		require.Regexp(t, `(?s)m1 .*m2 .*By origin: 2 from "`+q.origin+`[/\w]*"\..This moves 2 dead letters.*no --yes`, out.stderr)
		require.NotContains(t, out.stderr, " m3 ")
		require.Zero(t, q.count())

		require.Equal(t, []object{{"moved": 1.0}}, q.json(t, 0, q.redrive("--id", "m1", "--yes")...))
		q.awaitCount(t, 1)
		out = q.run(t, exitNotFound, q.list("--id", "m1", "--id", "m2", "--body")...)
		require.Contains(t, out.stderr, `["m1"]`)
		require.Contains(t, out.stdout, strconv.QuoteToGraphic(body))

		screen, code := q.onTerminal(t, q.redrive()...).answer("y\n")
		require.Zero(t, code, screen)
		require.Contains(t, screen, "Moved 2 dead letters.")
		require.NotContains(t, screen, "Warning")
		q.awaitCount(t, 3)
		require.Contains(t, q.run(t, 0, q.list()...).stderr, "has no dead letters")
		q.consume(3, "still no such customer")
		require.ElementsMatch(t, messageIDs(3), field(q.json(t, 0, q.list()...), "read_id"))
	})
}

func TestDeadLetterIDsFromAFileWithCRLF(t *testing.T) {
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	for _, id := range []string{"m1", "m2", "m2\r"} {
		publishConfirmed(t, channel, q.dead, amqp.Publishing{MessageId: id})
	}
	q.run(t, exitNotFound, q.redrive("--id", "\r", "--yes")...)
	require.Equal(t, []object{{"moved": 2.0}}, q.json(t, 0, q.redrive("--id", "m1\r", "--id", "m2\r", "--yes")...))
	require.Equal(t, []string{"m2"}, field(q.json(t, 0, q.list("--id", "m2\r")...), "message_id"), "the exact match was moved")
}

func TestARedriveMovesOnlyWhatItHasShown(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		q.reject("shown", "no such customer", "{}")
		term := q.onTerminal(t, q.redrive()...)
		require.True(t, term.awaitQuestion())
		q.reject("later", "no such customer", "{}")

		screen, code := term.answer("y\n")
		require.Zero(t, code, screen)
		require.Contains(t, screen, "Moved 1 dead letter.")
		require.Equal(t, []string{"later"}, field(q.json(t, 0, q.list()...), "read_id"))
	})
}

func TestARedriveCountsByOriginAlsoWhatItDoesntShow(t *testing.T) {
	t.Parallel()
	orders, emails := newRabbitMQ(t), newRabbitMQ(t)
	orders.rejectAll(messageIDs(previewRows+2), "no such customer", "{}")
	emails.reject("e1", "no such address", "{}")
	_, channel := dialRabbitMQ(t)
	letter, _, err := channel.Get(emails.dead, true)
	require.NoError(t, err)
	publishConfirmed(t, channel, orders.dead, amqp.Publishing{Headers: letter.Headers})
	publishConfirmed(t, channel, orders.dead, amqp.Publishing{MessageId: "by hand"})

	screen, code := orders.onTerminal(t, orders.redrive()...).answer("y\n")
	require.Zero(t, code, screen)
	require.Regexp(t, `and more\nBy origin: 1 without an origin.*12 from "`+orders.origin+`".*\n(Warning.*\n)+This moves all dead letters`, screen)
	require.Regexp(t, `By origin: .*1 from "`+emails.origin+`"(?s:.*)Warning: .*: 1 without an origin, 1 from "`+emails.origin+`"\.\n`, screen)
	orders.awaitCount(t, previewRows+4)
}

func TestTheCountDoesntHoldAllOfALongQueue(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	for range 1000 {
		require.NoError(t, channel.Publish("", q.dead, false, false, amqp.Publishing{}))
	}
	publishConfirmed(t, channel, q.dead, amqp.Publishing{})
	require.Regexp(t, "By origin: 1000 without an origin.\nThe count has stopped at 1000. Any others may have other origins.\n(Warning.*\n)+This moves all dead letters",
		q.run(t, exitUsage, q.redrive()...).stderr)
}

func TestSwappedTopicsGetAWarning(t *testing.T) {
	t.Parallel()
	q := newKafka(t)
	q.publish("m1", "{}")
	require.Contains(t, q.run(t, 0, "dlq", "list", q.origin).stderr, "may be a live queue")
	require.Regexp(t, `(?s)may be a live queue.*would get messages that may not be its own.*This moves`,
		q.run(t, exitUsage, "dlq", "redrive", q.origin, "--to", q.dead).stderr)
	out := q.run(t, 0, "dlq", "redrive", q.origin, "--to", q.dead, "--yes")
	require.Contains(t, out.stderr, `Warning: "`+q.dead+`" has got messages that may not be its own: 1 without an origin.`)
}

func TestALateRedriveGetsAWarning(t *testing.T) {
	t.Parallel()
	streams := newRedisStreams(t)
	streams.addAged(t, "m1", 2*time.Hour)
	require.Regexp(t, `oldest dead letter is 2h.* 1 hour for a shared guard.*\nOn Redis every group gets .*\nThis moves`,
		streams.run(t, exitUsage, streams.redrive()...).stderr)

	queue := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	publishConfirmed(t, channel, queue.dead, amqp.Publishing{})
	require.Regexp(t, `no time on 1 dead letter.*\nThis moves`, queue.run(t, exitUsage, queue.redrive()...).stderr)
}

func TestAWrongPrefixIsNoAllClear(t *testing.T) {
	t.Parallel()
	q := newJetStream(t)
	for _, command := range [][]string{{"list"}, {"stats"}, {"redrive", "--yes"}, {"discard", "--all", "--save", "copy"}} {
		require.Contains(t, q.run(t, 0, append(append([]string{"dlq"}, command...), q.origin+".dead")...).stderr, `only the stream "`+q.origin+`" was read`)
	}
	require.NotContains(t, q.run(t, 0, "dlq", "list", strings.TrimSuffix(q.dead, ".billing")).stderr, "Warning", "the stream's own prefix")
}

func TestARedriveCompressesOnlyWhatIsTooLarge(t *testing.T) {
	t.Parallel()
	q, client := newKafkaWithClient(t)
	q.reject("small", "no such customer", strings.Repeat("x", 10_000))
	large := &kgo.Record{Topic: q.dead, Value: make([]byte, 2<<20)}
	seeds := kgo.SeedBrokers(client.OptValue(kgo.SeedBrokers).([]string)...)
	other, err := kgo.NewClient(seeds, kgo.ProducerBatchMaxBytes(4<<20), kgo.ConsumeTopics(q.origin))
	require.NoError(t, err)
	defer other.Close()
	require.NoError(t, other.ProduceSync(t.Context(), large).FirstErr())
	q.run(t, 0, q.redrive("--to", q.origin, "--yes")...)

	var codecs []kgo.CompressionCodecType
	for len(codecs) < 3 {
		other.PollFetches(t.Context()).EachRecord(func(r *kgo.Record) {
			codecs = append(codecs, kgo.CompressionCodecType(r.Attrs.CompressionType()))
		})
	}
	require.Equal(t, []kgo.CompressionCodecType{kgo.CodecNone, kgo.CodecNone, kgo.CodecGzip}, codecs)
}

func TestATimeBeyondTheYearsOfJSONIsUnknown(t *testing.T) {
	letter := idemdlq.Letter{ID: "0@1", Time: time.UnixMilli(time.Now().UnixMicro())}
	row, err := json.Marshal(newLetterRow(letter, true))
	require.NoError(t, err)
	require.NotContains(t, string(row), `"time"`)
	var counted tally
	counted.add(letter)
	require.Equal(t, tally{count: 1, undated: 1}, counted)
}

func TestABinaryFieldIsPrintedInBase64(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	q.reject("\xff\x00", "no such customer", "{}")
	letter := q.json(t, 0, q.list("--body")...)[0]
	require.Equal(t, []any{map[string]any{"id": "/wA="}, nil, nil}, []any{letter["headers_base64"], letter["headers"], letter["read_id"]})
}

func TestARedriveTakesNoSubstituteForWhatItHasShown(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	q.rejectAll([]string{"shown", "next"}, "no such customer", "{}")
	term := q.onTerminal(t, q.redrive("--limit", "1")...)
	require.True(t, term.awaitQuestion())
	q.run(t, 0, q.redrive("--id", "shown", "--yes")...)

	screen, code := term.answer("y\n")
	require.Equal(t, exitNotFound, code, screen)
	require.Equal(t, 1, q.count())
}

func TestAMistypedQueueIsAnErrorAndNotCreated(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		typo := testkit.Name()
		require.Contains(t, q.run(t, exitFailed, "dlq", "list", typo).stderr, typo)
		require.Contains(t, q.run(t, exitFailed, append([]string{"dlq", "redrive", typo, "--yes"}, q.to...)...).stderr, typo)
		if !strings.HasSuffix(t.Name(), "/jetstream") { // it has no --to
			require.Contains(t, q.run(t, exitFailed, "dlq", "redrive", q.dead, "--to", typo, "--yes").stderr, typo)
		}
		q.reject("m1", "no such customer", "{}")
		require.Contains(t, q.run(t, exitNotFound, q.redrive("--origin", typo, "--yes")...).stderr, typo)
		require.False(t, q.exists(typo))
		require.Len(t, q.json(t, 0, q.list()...), 1)
	})
}

func TestKafkaCopiesWhatItCantDelete(t *testing.T) {
	t.Parallel()
	q := newKafka(t)
	q.rejectAll(messageIDs(2), hostile, "{}")
	require.Contains(t, q.run(t, exitFailed, q.redrive("--id", "m2", "--yes")...).stderr, "use --copy")
	require.Equal(t, "Copied 1 dead letter.\n", q.run(t, 0, q.redrive("--id", "m2", "--copy", "--yes")...).stdout)
	q.awaitCount(t, 1)
	out := q.run(t, 0, q.list()...).stdout
	require.Regexp(t, `m1 .*\n.*m2 `, out)
	requireHarmless(t, out)
}

func TestAQueueThatCantBeListedCanBeRedriven(t *testing.T) {
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	q.dead = testkit.Name()
	_, err := channel.QueueDeclare(q.dead, true, false, false, false, amqp.Table{"x-max-length": 10})
	require.NoError(t, err)
	defer channel.QueueDelete(q.dead, false, false, false)
	publishConfirmed(t, channel, q.dead, amqp.Publishing{MessageId: "m1"})

	require.Contains(t, q.run(t, exitFailed, q.list()...).stderr, "pass --assume-no-delivery-limit")
	require.Len(t, q.json(t, 0, q.list("--assume-no-delivery-limit")...), 1)
	screen, code := q.onTerminal(t, q.redrive()...).answer("y\n")
	require.Zero(t, code, screen)
	require.Contains(t, screen, "Not all dead letters can be shown")
	q.awaitCount(t, 1)
}

func TestAnInterruptedRedriveLosesNothing(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	const total = 3 * progressStep
	q := newRedisStreams(t)
	q.rejectAll(messageIDs(total), "no such customer", "{}")
	cmd := q.command(t, q.redrive("--yes")...)
	stderr, err := cmd.StderrPipe()
	require.NoError(t, err)
	var stdout strings.Builder
	cmd.Stdout = &stdout
	require.NoError(t, cmd.Start())
	lines := bufio.NewScanner(stderr)
	require.True(t, lines.Scan(), "the plan")
	require.True(t, lines.Scan(), "progress")
	require.Regexp(t, `^Moved \d+ dead letters? so far`, lines.Text())
	_ = cmd.Process.Signal(os.Interrupt)
	advice, _ := io.ReadAll(stderr)
	_ = cmd.Wait()

	moved := q.count()
	if moved < total { // a starved test may send its signal too late
		require.Contains(t, string(advice), "Repeat the redrive soon")
		require.Equal(t, exitInterrupted, cmd.ProcessState.ExitCode())
		require.Equal(t, "Moved "+counted(moved, "dead letter")+".\n", stdout.String())
	}
	q.run(t, 0, q.redrive("--yes")...)
	require.Equal(t, total, q.count())
}

func closedPipe(t *testing.T) *os.File {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, reader.Close())
	t.Cleanup(func() { _ = writer.Close() })
	return writer
}

func TestAClosedPipeEndsAListingQuietly(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		q.rejectAll(messageIDs(2), "no such customer", strings.Repeat("x", 10_000))
		var stderr strings.Builder
		cmd := q.command(t, q.list("--body", "--json")...)
		cmd.Stdout, cmd.Stderr = closedPipe(t), &stderr
		_ = cmd.Run()
		require.Equal(t, exitClosedPipe, cmd.ProcessState.ExitCode())
		require.Empty(t, stderr.String())
		require.Equal(t, []string{"m1", "m2"}, field(q.json(t, 0, q.list()...), "read_id"))
	})
}

func TestAClosedPipeHidesNoFailure(t *testing.T) {
	t.Parallel()
	q, typo := newRedisStreams(t), testkit.Name()
	var stderr strings.Builder
	cmd := q.command(t, "dlq", "redrive", q.dead, "--to", typo, "--yes")
	cmd.Stdout, cmd.Stderr = closedPipe(t), &stderr
	_ = cmd.Run()
	require.Equal(t, exitFailed, cmd.ProcessState.ExitCode())
	require.Regexp(t, "idem: .*"+typo, stderr.String())
}
