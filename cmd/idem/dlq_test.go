package main

import (
	"bufio"
	"io"
	"os"
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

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

func TestDeadLettersAreListedAndRedriven(t *testing.T) {
	eachBroker(t, func(t *testing.T, q *queues) {
		const body = "a\nb\tc\x7f\u202e" // SQS refuses the other control characters
		for _, id := range []string{"m1", "m2", "m3"} {
			q.reject(id, "no such customer", body)
		}
		letters := q.json(t, 0, q.list("--origin", q.origin, "--body")...)
		require.Equal(t, []string{"m1", "m2", "m3"}, field(letters, "message_id"))
		require.Equal(t, []any{"no such customer", body}, []any{letters[0]["error"], letters[0]["body"]})

		out := q.run(t, exitUsage, q.redrive("--limit", "2")...)
		require.Regexp(t, `(?s)m1 .*m2 .*This moves 2 dead letters.*no --yes`, out.stderr)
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
		q.awaitCount(t, 3)
		require.Contains(t, q.run(t, 0, q.list()...).stderr, "has no dead letters")
	})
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
		require.Equal(t, []string{"later"}, field(q.json(t, 0, q.list()...), "message_id"))
	})
}

func TestARedriveMovesMoreThanAPreviewHasRoomFor(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	for i := range previewRows + 2 {
		q.reject(strconv.Itoa(i), "no such customer", "{}")
	}
	screen, code := q.onTerminal(t, q.redrive()...).answer("y\n")
	require.Zero(t, code, screen)
	require.Contains(t, screen, "... and more\nThis moves all dead letters")
	require.Equal(t, previewRows+2, q.count())
}

func TestARedriveTakesNoSubstituteForWhatItHasShown(t *testing.T) {
	t.Parallel()
	q := newRedisStreams(t)
	q.reject("shown", "no such customer", "{}")
	q.reject("next", "no such customer", "{}")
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
	q.reject("m1", hostile, "{}")
	q.reject("m2", hostile, "{}")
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
	for i := range total {
		q.reject(strconv.Itoa(i), "no such customer", "{}")
	}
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
	_, _ = io.Copy(io.Discard, stderr)
	_ = cmd.Wait()

	moved := q.count()
	if moved < total { // a starved test may send its signal too late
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
		for _, id := range []string{"m1", "m2"} {
			q.reject(id, "no such customer", strings.Repeat("x", 10_000))
		}
		var stderr strings.Builder
		cmd := q.command(t, q.list("--body", "--json")...)
		cmd.Stdout, cmd.Stderr = closedPipe(t), &stderr
		_ = cmd.Run()
		require.Equal(t, exitClosedPipe, cmd.ProcessState.ExitCode())
		require.Empty(t, stderr.String())
		require.Equal(t, []string{"m1", "m2"}, field(q.json(t, 0, q.list()...), "message_id"))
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
