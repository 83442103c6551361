package tutorial

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The output of a step is the lines that follow its command in the page. go run caches the
// programs, whereas a test in each step would be linked for every run.
func TestOutputIsAsInTheTutorial(t *testing.T) {
	page, err := os.ReadFile("../../docs/tutorial.md")
	require.NoError(t, err)
	steps, err := filepath.Glob("[1-9]-*")
	require.NoError(t, err)
	require.NotEmpty(t, steps)
	for _, step := range steps {
		t.Run(step, func(t *testing.T) {
			command := "$ go run ./examples/tutorial/" + step + "\n"
			_, rest, found := strings.Cut(string(page), command)
			require.True(t, found, "the page lacks the command %q", command)
			want, _, _ := strings.Cut(rest, "```")

			cmd := exec.CommandContext(t.Context(), "go", "run", "./"+step)
			var log strings.Builder
			cmd.Stderr = &log
			output, err := cmd.Output()
			require.NoError(t, err, log.String())
			require.NotContains(t, log.String(), "its transaction", "no warning of a write outside")
			require.Equal(t, want, string(output))
		})
	}
}
