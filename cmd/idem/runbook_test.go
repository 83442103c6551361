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
var variable = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:]{8}Z|\b(\d+h)?(\d+m)?\d+m?s\b`)

// words leaves out what depends on the clock, and with that the widths of columns.
func words(screen string) (lines []string) {
	for line := range strings.Lines(variable.ReplaceAllString(screen, "TIME")) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return lines
}

// incident sets up what the runbook's commands find.
func incident(t *testing.T) shell {
	d := newSQLite(t).migrated(t)
	q, client := newFakeKafka(t)
	handled(t, d.store, messageClaim("order-17"))
	begun(t, d.store, idemstore.Claim{ID: idemstore.NewID("http", "pay", "alice", "key-4"), Token: idemstore.NewToken()})
	d.stick(t, client)
	q.rejectAll([]string{"order-21", "order-22"}, "no such customer", "{}")
	return shell{env: append(d.env, q.env...)}
}

func TestTheRunbookIsTrue(t *testing.T) {
	t.Parallel()
	sh, steps := incident(t), runbookSteps(t)
	require.NotEmpty(t, steps)
	for _, step := range steps {
		args := strings.Fields(step.command)
		if strings.Contains(step.command, "--interrupted") {
			args = append(args, "--lease", "200ms")
		}
		term := sh.onTerminal(t, args...)
		finish := term.wait
		if term.awaitQuestion() {
			finish = func() (string, int) { return term.answer("y\n") }
		}
		screen, code := finish()
		require.Zero(t, code, screen)
		require.Equal(t, words(step.screen), words(screen), "idem %s\n%s", step.command, screen)
	}
}
