package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
)

func (q *queues) discard(file string, flags ...string) []string {
	return append([]string{"dlq", "discard", q.dead, "--save", file}, flags...)
}

// left returns the ids of the dead letters.
func (q *queues) left(t *testing.T) []string { return field(q.json(t, 0, q.list()...), "read_id") }

func newCopyName(t *testing.T) string { return filepath.Join(t.TempDir(), "copy.jsonl") }

// savedBodies returns the bodies in a copy, by id.
func savedBodies(t *testing.T, file string) map[string]string {
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	bodies := map[string]string{}
	for line := range strings.Lines(string(data)) {
		row := letterRow{content: &content{Body: new("")}}
		require.NoError(t, json.Unmarshal([]byte(line), &row))
		bodies[row.ReadID] = *row.Body + string(row.BodyBase64)
	}
	return bodies
}

// errorOfOrder returns one of three causes, by the number at the end of the id.
func errorOfOrder(id string) string {
	n, _ := strconv.Atoi(id[strings.LastIndexAny(id, "m-")+1:])
	return fmt.Sprintf([]string{
		"decoding %s: invalid character at offset %d", "order %s: no such customer c%d", "POST /orders/%s/charge: status 503 after %dms",
	}[n%3], id, n)
}

func TestAnIncidentIsClosedByCause(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		total := testkit.ByTier(7, 31, 5002)
		if strings.HasSuffix(t.Name(), "/sqs") { // each of moto's requests goes through the whole queue
			total = min(total, 301)
		}
		var fixed []string
		hopeless := map[string]string{}
		for i, id := range messageIDs(total) {
			body := "<\u202e\r\n" + id
			if q.publish(id, body); i%3 == 0 {
				fixed = append(fixed, id)
			} else {
				hopeless[id] = body
			}
		}
		q.consume(total, "")
		rows, file := q.json(t, 0, "dlq", "stats", q.dead), newCopyName(t)
		require.Equal(t, strings.Fields(fmt.Sprint(total/3+1, total/3, total/3)), field(rows, "count"))
		causes := field(rows, "cause")

		redrive, discard := q.redrive("--cause", causes[0], "--yes"), q.discard(file, "--cause", causes[1], "--cause", causes[2], "--yes")
		if strings.HasSuffix(t.Name(), "/kafka") {
			before := time.Now().Format(time.RFC3339Nano)
			require.Contains(t, q.run(t, 0, append(redrive, "--copy", "--before", before)...).stderr, "--before "+before)
			discard = append(discard, "--cause", causes[0], "--before", before)
		} else {
			q.run(t, 0, redrive...)
		}
		q.run(t, 0, discard...)
		require.Empty(t, q.left(t))
		saved := savedBodies(t, file)
		for id, body := range hopeless {
			require.Equal(t, body, saved[id])
		}

		q.awaitCount(t, len(fixed))
		q.consume(len(fixed), "it has run")
		require.ElementsMatch(t, fixed, q.left(t))
	})
}

func TestADiscardDeletesOnlyWhatItHasSaved(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		q.reject("saved", "no such customer", "{}")
		file, listing := newCopyName(t), q.run(t, 0, q.list("--body", "--json")...).stdout
		term := q.onTerminal(t, q.discard(file, "--all")...)
		require.True(t, term.awaitQuestion())
		saved, _ := os.ReadFile(file)
		require.Equal(t, listing, string(saved))
		q.reject("later", "no such customer", "{}")

		screen, code := term.answer("y\n")
		require.Zero(t, code, screen)
		require.Equal(t, []string{"later"}, q.left(t))
		info, err := os.Stat(file)
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode())
	})
}

func TestADiscardTakesNoSubstituteForWhatHasGone(t *testing.T) {
	t.Parallel()
	q, file := newRabbitMQ(t), newCopyName(t)
	_, channel := dialRabbitMQ(t)
	twin := amqp.Publishing{MessageId: "twin", Headers: amqp.Table{"idem-read-id": "twin"}, Body: []byte("\xff\x00")}
	q.reject("gone", "no such customer", "{}")
	publishConfirmed(t, channel, q.dead, twin)
	term := q.onTerminal(t, q.discard(file, "--all", "--assume-dead")...)
	require.True(t, term.awaitQuestion())
	q.run(t, 0, q.redrive("--id", "gone", "--yes")...)
	publishConfirmed(t, channel, q.dead, twin)

	screen, code := term.answer("y\n")
	require.Equal(t, exitNotFound, code, screen)
	require.Contains(t, screen, "delivery limit")
	require.Equal(t, []string{"twin"}, q.left(t))
	require.Equal(t, map[string]string{"gone": "{}", "twin": "\xff\x00"}, savedBodies(t, file))
}

func TestWithoutACopyOrConsentNothingIsDiscarded(t *testing.T) {
	t.Parallel()
	q, file := newRedisStreams(t), newCopyName(t)
	q.run(t, 0, q.discard(file, "--all")...)
	require.NoFileExists(t, file, "the queue was empty")
	q.reject("m1", hostile, strings.Repeat("x", 2000))
	for keys, want := range map[string]int{"n\n": exitDeclined, ctrlC: exitInterrupted} {
		screen, code := q.onTerminal(t, q.discard(file, "--all")...).answer(keys)
		require.Equal(t, want, code, screen)
	}
	requireHarmless(t, q.run(t, exitUsage, q.discard(file, "--all")...).stderr)
	q.run(t, exitFailed, q.discard(filepath.Join(file, "copy"), "--all", "--yes")...)

	fullDisk := q.command(t, q.discard(file, "--all", "--yes")...)
	fullDisk.Path, fullDisk.Args = "/bin/sh", append([]string{"sh", "-c", `ulimit -f 1; exec "$@"`, "sh"}, fullDisk.Args...)
	out, _ := fullDisk.CombinedOutput()
	require.Contains(t, string(out), "file too large")
	require.NoFileExists(t, file)

	require.NoError(t, os.WriteFile(file, []byte(`{"read_id": "earlier"}`), 0o600))
	q.run(t, exitFailed, q.discard(file, "--all", "--yes")...)
	require.Contains(t, savedBodies(t, file), "earlier")
	require.Len(t, q.left(t), 1)
}

func TestNothingIsDiscardedIfTheCopyChangesDuringTheQuestion(t *testing.T) {
	t.Parallel()
	q := filledStream(t, 3, 10)
	for name, change := range map[string]func(file, text string) error{
		"removed":     func(file, _ string) error { return os.Remove(file) },
		"a line less": func(file, text string) error { return os.Truncate(file, int64(strings.LastIndex(text, `{"id"`))) },
		"replaced, with the same size": func(file, text string) error {
			return errors.Join(os.Remove(file), os.WriteFile(file, []byte(strings.ToUpper(text)), 0o600))
		},
	} {
		file := newCopyName(t)
		term := q.onTerminal(t, q.discard(file, "--all")...)
		require.True(t, term.awaitQuestion())
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, change(file, string(text)))
		screen, code := term.answer("y\n")
		require.Equal(t, exitFailed, code, name)
		require.Contains(t, screen, "nothing was deleted: the copy", name)
		require.Len(t, q.left(t), 3, name)
	}
}

// failingDiscard is a queue whose Discard ends with err, after it has counted so many deletions.
type failingDiscard struct {
	deadLetters
	counted int
	err     error
}

func (f failingDiscard) Discard(context.Context, idemdlq.Filter, func(idemdlq.Letter)) (int, error) {
	return f.counted, f.err
}

func TestTheCopyStaysIfAnythingMayBeDeleted(t *testing.T) {
	t.Parallel()
	letters := idemredis.NewDeadLetters(dialRedis(t), filledStream(t, 2, 1).dead, "")
	for queue, stays := range map[failingDiscard]bool{
		{letters, 0, idemdlq.ErrRefused}: false,
		{letters, 1, idemdlq.ErrRefused}: true,
		{letters, 0, io.EOF}:             true, // the response to a deletion was lost
	} {
		c := &dlqCommand{app: &app{stderr: newMessages(t.Output(), nil), yes: true}, route: route{from: "dead"}, kind: redisStreams, queue: queue}
		d := dlqDiscard{dlqCommand: c, save: newCopyName(t), all: true}
		require.ErrorIs(t, d.run(t.Context()), queue.err)
		_, err := os.Stat(d.save)
		require.Equal(t, stays, err == nil, "%v after %d", queue.err, queue.counted)
	}
}

func TestALiveQueueIsNotDiscarded(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		q.publish("m1", "{}")
		q.dead = q.origin
		if strings.HasSuffix(t.Name(), "/rabbitmq") {
			q.args = []string{"--assume-no-delivery-limit"}
		}
		require.Contains(t, q.run(t, exitFailed, q.discard("copy", "--all", "--yes")...).stderr, "has no origin")
		require.Equal(t, []object{{"discarded": 1.0}}, q.json(t, 0, q.discard("copy", "--all", "--assume-dead", "--yes")...))
	})
}

func TestAMessageThatAwaitsItsRetryIsNotDiscarded(t *testing.T) {
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	for sign, death := range map[string]amqp.Table{
		"has merely expired":           {"queue": "delay", "reason": "expired"},
		"has this queue as its origin": {"queue": q.dead, "reason": "rejected"},
	} {
		id := testkit.Name()
		publishConfirmed(t, channel, q.dead, amqp.Publishing{MessageId: id, Headers: amqp.Table{"x-death": []any{death}}})
		require.Contains(t, q.run(t, exitFailed, q.discard("copy", "--id", id, "--yes")...).stderr, sign)
	}
	require.Len(t, q.left(t), 2)
}

func TestAnIDOfSeveralLettersNeedsASumOrAll(t *testing.T) {
	t.Parallel()
	q := newRabbitMQ(t)
	_, channel := dialRabbitMQ(t)
	for _, body := range []string{"a", "b", "c"} {
		publishConfirmed(t, channel, q.dead, amqp.Publishing{MessageId: "m1", Headers: amqp.Table{"idem-origin": q.origin}, Body: []byte(body)})
	}
	discard := slices.Clip(q.discard("copy", "--id", "m1", "--yes"))
	require.Contains(t, q.run(t, exitFailed, discard...).stderr, "names several")
	q.run(t, exitFailed, append(discard, "--limit", "1")...)
	q.run(t, 0, append(discard, "--sum", field(q.json(t, 0, q.list("--body")...), "sum")[1])...)
	require.Equal(t, []string{"a", "c"}, field(q.json(t, 0, q.list("--body")...), "body"))
	q.run(t, 0, append(discard, "--all")...)
	require.Empty(t, q.left(t))
}

func TestALongFIFOGroupIsDiscardedInParts(t *testing.T) {
	t.Parallel()
	q, client := newSQSWithClient(t)
	q.dead += ".fifo"
	created, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &q.dead, Attributes: map[string]string{"FifoQueue": "true"}})
	require.NoError(t, err)
	defer client.DeleteQueue(t.Context(), &sqs.DeleteQueueInput{QueueUrl: created.QueueUrl})
	for _, id := range messageIDs(12) {
		_, err := client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: created.QueueUrl, MessageBody: &id, MessageDeduplicationId: &id, MessageGroupId: new("ann")})
		require.NoError(t, err)
	}
	require.Equal(t, []string{"10"}, field(q.json(t, exitFailed, "dlq", "stats", q.dead), "count"))
	discard := q.discard("copy", "--all", "--assume-dead", "--yes")
	require.Contains(t, q.run(t, exitFailed, discard...).stderr, "--limit 10")
	q.run(t, 0, append(discard, "--limit", "10")...)
	require.Len(t, q.left(t), 2)
}

// filledStream returns a dead-letter stream of Redis with n letters of three causes.
func filledStream(t testing.TB, n, bodySize int) *queues {
	client, q := dialRedis(t), &queues{shell: brokerShell(testkit.Redis.URL()), dead: testkit.Name()}
	t.Cleanup(func() { client.Del(context.Background(), q.dead) })
	body := strings.Repeat("x", bodySize)
	_, err := client.Pipelined(t.Context(), func(pipe redis.Pipeliner) error {
		for _, id := range messageIDs(n) {
			fields := []string{"idem-read-id", id, "idem-origin", "orders/billing@1-0", "idem-error", errorOfOrder(id), "idem-body", body}
			pipe.XAdd(t.Context(), &redis.XAddArgs{Stream: q.dead, Values: fields})
		}
		return nil
	})
	require.NoError(t, err)
	return q
}

func TestAnInterruptedDiscardLosesNothing(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	const total = 3 * progressStep
	for _, signal := range []os.Signal{os.Interrupt, os.Kill} {
		for _, phase := range []string{"Saved ", "Discarded "} {
			q, file := filledStream(t, total, 10), newCopyName(t)
			cmd := q.command(t, q.discard(file, "--all", "--yes")...)
			stderr, err := cmd.StderrPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			for lines := bufio.NewScanner(stderr); !strings.HasPrefix(lines.Text(), phase); {
				require.True(t, lines.Scan(), "progress")
			}
			_ = cmd.Process.Signal(signal)
			_, _ = io.Copy(io.Discard, stderr)
			_ = cmd.Wait()
			if len(q.left(t)) < total {
				require.Len(t, savedBodies(t, file), total)
			}
		}
	}
}

// The dead letters have 100 MB in all.
func TestADiscardKeepsNoBodiesInMemory(t *testing.T) {
	testkit.Slow(t)
	q := filledStream(t, 5000, 20_000)
	term := q.onTerminal(t, q.discard("copy", "--all")...)
	require.True(t, term.awaitQuestion())
	peak := peakMemory(t, term.cmd)
	_, code := term.answer("y\n")
	require.Zero(t, code)
	require.Positive(t, peak)
	require.Less(t, peak, maxMemory)
}

// BenchmarkDiscard reports how much longer ten times the dead letters take. The two sizes take turns.
func BenchmarkDiscard(b *testing.B) {
	few := testkit.ByTier(10, 5000, 5000)
	var took [2]time.Duration
	for b.Loop() {
		for i, n := range []int{few, 10 * few} {
			q := filledStream(b, n, 1000)
			cmd := q.command(b, q.discard("copy", "--all", "--yes")...)
			began := time.Now()
			require.NoError(b, cmd.Run())
			took[i] += time.Since(began)
		}
	}
	b.ReportMetric(float64(took[1])/float64(took[0]), "ratio")
}
