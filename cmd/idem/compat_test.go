package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
)

var recordDir = flag.String("record", "", "write command.json to this folder instead of checking the releases")

// A release's fixture has a line for each thing that a script can rely on. Lines may only be added.
// scripts/compat runs this test with -record in the release's source tree.
func TestScriptsOfEachReleaseKeepWorking(t *testing.T) {
	t.Parallel()
	today := slices.Concat(commandLines(new(app).rootCommand()), exitCodes(), deadLetterExitCodes(t), jsonFields(t))
	slices.Sort(today)
	if *recordDir != "" {
		data, err := json.MarshalIndent(slices.Compact(today), "", "\t")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*recordDir, "command.json"), append(data, '\n'), 0o644))
		return
	}
	files, err := filepath.Glob("../../test/compat/testdata/*/command.json")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		var released []string
		require.NoError(t, json.Unmarshal(data, &released))
		gone := slices.DeleteFunc(released, func(line string) bool { return slices.Contains(today, line) })
		assert.Empty(t, gone, "this breaks scripts that were written for %s", filepath.Base(filepath.Dir(file)))
	}
}

// commandLines lists each command, and its flags with their types and defaults.
func commandLines(cmd *cobra.Command) []string {
	lines := []string{cmd.CommandPath()}
	for _, sub := range cmd.Commands() {
		lines = append(lines, commandLines(sub)...)
	}
	if cmd.HasSubCommands() || !cmd.Runnable() {
		return lines
	}
	add := func(f *pflag.Flag) {
		lines = append(lines, fmt.Sprintf("%s --%s=%s (%s)", cmd.CommandPath(), f.Name, f.DefValue, f.Value.Type()))
		if f.Shorthand != "" {
			lines = append(lines, fmt.Sprintf("%s -%s is --%s", cmd.CommandPath(), f.Shorthand, f.Name))
		}
	}
	cmd.LocalFlags().VisitAll(add)
	cmd.InheritedFlags().VisitAll(add)
	return lines
}

// exitCodes lists the values of the constants. The other tests show when the command ends with each.
func exitCodes() (lines []string) {
	for meaning, code := range map[string]int{
		"failed": exitFailed, "usage": exitUsage, "not found": exitNotFound, "unhealthy": exitUnhealthy,
		"declined": exitDeclined, "interrupted": exitInterrupted, "closed pipe": exitClosedPipe,
	} {
		lines = append(lines, fmt.Sprintf("exit code %d: %s", code, meaning))
	}
	return lines
}

// deadLetterExitCodes lists how stats and discard end, on a queue that begins with one letter.
func deadLetterExitCodes(t *testing.T) (lines []string) {
	q := newRedisStreams(t)
	q.reject("known", "no such customer", "{}")
	for _, line := range []string{
		"dlq stats",
		"dlq stats --id unknown",
		"dlq stats --since never",
		"dlq discard --save copy --yes",
		"dlq discard --id known --yes",
		"dlq discard --id known --save copy",
		"dlq discard --id known --save no/folder --yes",
		"dlq discard --id unknown --save copy --yes",
		"dlq discard --id known --save copy --yes",
	} {
		cmd := q.command(t, append(strings.Fields(line), q.dead)...)
		err := cmd.Run()
		require.NotNil(t, cmd.ProcessState, err)
		lines = append(lines, fmt.Sprintf("idem %s exits with %d", line, cmd.ProcessState.ExitCode()))
	}
	return lines
}

// jsonFields runs each command with --json, and lists the fields that it prints, with their types.
func jsonFields(t *testing.T) (lines []string) {
	d, streams, kafka := newSQLite(t).migrated(t), newRedisStreams(t), newKafka(t)
	begun(t, d.store, messageClaim("m"))
	binary := idemoutbox.Message{ID: "b", Topic: "orders", Headers: map[string]string{"tenant": "a"}, Body: []byte("\xff")}
	park(t, d.enqueue(t, "events", append(events(1), binary)...), "too large", 1, 2)
	for _, q := range []*queues{streams, kafka} {
		q.reject("text", "no such customer", "{}")
		q.reject("binary", "no such customer", "\xff")
	}
	run := func(sh shell, name string, args ...string) {
		for _, o := range sh.json(t, 0, append(strings.Fields(name), args...)...) {
			for field, value := range o {
				lines = append(lines, fmt.Sprintf("idem %s prints %s (%T)", name, field, value))
			}
		}
	}
	message := ofBilling("", "m")[2:]
	run(d.shell, "schema")
	run(d.shell, "migrate")
	run(d.shell, "doctor")
	run(d.shell, "claims show", message...)
	run(d.shell, "claims unfinished")
	run(d.shell, "claims complete --yes", message...)
	run(d.shell, "claims forget --yes", message...)
	run(d.shell, "outbox stats")
	run(d.shell, "outbox parked --body", "events")
	run(d.shell, "outbox retry --yes", "events", "1")
	run(d.shell, "outbox discard --yes", "events", "2")
	run(streams.shell, "dlq list --body", streams.dead)
	run(streams.shell, "dlq stats", streams.dead)
	run(streams.shell, "dlq discard --id text --save copy --yes", streams.dead)
	run(streams.shell, "dlq redrive --yes", append(streams.to, streams.dead)...)
	run(kafka.shell, "dlq redrive --copy --yes", kafka.dead)
	return lines
}
