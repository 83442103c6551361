// Package tutorialtest compares the programs of examples/tutorial with docs/tutorial.md.
package tutorialtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Check runs the main function of the step in the working directory. Its output must be the
// lines that follow the step's command in the page.
func Check(t *testing.T, main func()) {
	t.Helper()
	dir, err := os.Getwd()
	require.NoError(t, err)
	page, err := os.ReadFile("../../../docs/tutorial.md")
	require.NoError(t, err)

	command := "$ go run ./examples/tutorial/" + filepath.Base(dir) + "\n"
	_, rest, found := strings.Cut(string(page), command)
	require.True(t, found, "the page lacks the command %q", command)
	want, _, _ := strings.Cut(rest, "```")
	require.Equal(t, want, output(t, main))
}

func output(t *testing.T, main func()) string {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "stdout"))
	require.NoError(t, err)
	defer file.Close()
	stdout := os.Stdout
	os.Stdout = file
	defer func() { os.Stdout = stdout }()

	main()
	printed, err := os.ReadFile(file.Name())
	require.NoError(t, err)
	return string(printed)
}
