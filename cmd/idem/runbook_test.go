package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
)

// step is a command of the runbook, with what its terminal shows.
type step struct{ command, screen string }

var consoleBlock = regexp.MustCompile("(?s)```console\n(.*?) *```")

func runbookSteps(t *testing.T) (steps []step) {
	page, err := os.ReadFile("../../docs/runbook.md")
	require.NoError(t, err)
	for _, block := range consoleBlock.FindAllStringSubmatch(string(page), -1) {
		for line := range strings.Lines(block[1]) {
			if command, ok := strings.CutPrefix(strings.TrimSpace(line), "$ idem "); ok {
				steps = append(steps, step{command: command})
			} else {
				steps[len(steps)-1].screen += line
			}
		}
	}
	return steps
}

// variable matches times and durations.
var variable = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z|\b(\d+h)?(\d+m)?\d+m?s\b`)

// words leaves out what depends on the clock, and with that the widths of columns.
func words(screen string) (text string) {
	for line := range strings.Lines(variable.ReplaceAllString(screen, "TIME")) {
		text += strings.Join(strings.Fields(line), " ") + "\n"
	}
	return text
}

// pattern matches the step's screen, in which … stands for any text.
func (s step) pattern() string {
	return "(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(words(s.screen)), "…", ".*") + "$"
}

var shellWord = regexp.MustCompile(`"[^"]*"|\S+`)

func (s step) args() (args []string) {
	for _, word := range shellWord.FindAllString(s.command, -1) {
		args = append(args, strings.Trim(word, `"`))
	}
	return args
}

func (s step) exitCode() int {
	if strings.HasPrefix(strings.TrimSpace(s.screen), "idem: ") {
		return exitFailed
	}
	return 0
}

// incident sets up what the runbook's commands find.
func incident(t *testing.T) (onKafka, onRedis, downstream *queues) {
	d := newSQLite(t).migrated(t)
	q, client := newFakeKafka(t)
	handled(t, d.store, messageClaim("order-17"))
	begun(t, d.store, idemstore.Claim{ID: idemstore.NewID("http", "pay", "alice", "key-4"), Token: idemstore.NewToken()})
	d.stick(t, client)
	q.rejectAll([]string{"order-21", "order-22", "order-24"}, "", "{}")
	q.env = append(q.env, d.env...)

	server := startRedis(t)
	url := "redis://" + server.Options().Addr
	streams := newStreams(t, server, url, "orders")
	streams.rejectAll([]string{"order-1", "order-3", "order-4", "order-6", "order-7"}, "", "{}")
	downstream = newStreams(t, server, url, "billed")
	downstream.reject("bill-1", `the id "bill-1" was used before by a different message`, "{}")
	return q, streams, downstream
}

var beforeFlag = regexp.MustCompile(`--before \S+Z`)

func TestTheRunbookIsTrue(t *testing.T) {
	t.Parallel()
	onKafka, onRedis, downstream := incident(t)
	steps := runbookSteps(t)
	require.NotEmpty(t, steps)
	var advised string // the time that the previous command has printed
	for _, step := range steps {
		step.command = beforeFlag.ReplaceAllLiteralString(step.command, advised)
		sh, args := onKafka, step.args()
		if strings.Contains(step.command, ":dead") {
			sh = onRedis
		}
		if strings.Contains(step.command, "--interrupted") {
			args = append(args, "--lease", "200ms")
			step.screen = "Warning: --lease …\n" + step.screen
		}
		term := sh.onTerminal(t, args...)
		finish := term.wait
		if term.awaitQuestion() {
			finish = func() (string, int) { return term.answer("y\n") }
		}
		screen, code := finish()
		advised = beforeFlag.FindString(screen)
		require.Equal(t, step.exitCode(), code, screen)
		require.Regexp(t, step.pattern(), words(screen), "idem %s\n%s", step.command, screen)
		if step.command == "dlq redrive orders.dead" {
			onKafka.failAgain(t, "order-21", "order-24")
		}
	}
	require.Empty(t, downstream.left(t))
	require.Empty(t, onKafka.left(t))
	onRedis.failAgain(t, "order-1", "order-7")
}

// failAgain requires that exactly these messages were redriven, and that no dead letter is left. It rejects them again.
func (q *queues) failAgain(t *testing.T, redriven ...string) {
	require.Empty(t, q.left(t))
	require.Equal(t, len(redriven), q.count())
	q.consume(len(redriven), "")
	require.Equal(t, redriven, q.left(t))
}
