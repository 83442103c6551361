package main

import (
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// ellipsis is the line by which an excerpt skips lines of its source.
const ellipsis = "// ..."

// source is a .go file, as codeLines returns it.
type source struct {
	name  string
	lines []string
}

// codeLines returns the lines that aren't blank, without indentation and alignment.
func codeLines(code string) []string {
	var lines []string
	for line := range strings.Lines(code) {
		if words := strings.Fields(line); len(words) > 0 {
			lines = append(lines, strings.Join(words, " "))
		}
	}
	return lines
}

func checkCode(code string, sources []source) error {
	if _, err := parser.ParseFile(token.NewFileSet(), "", code, parser.PackageClauseOnly); err == nil {
		return compile(code)
	}
	return findExcerpt(codeLines(code), sources)
}

// compile builds a file with the modules of the current workspace.
func compile(code string) error {
	dir, err := os.MkdirTemp("", "docscheck")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "block.go")
	if err := os.WriteFile(file, []byte(code), 0o600); err != nil {
		return err
	}
	if output, err := exec.Command("go", "build", "-o", os.DevNull, file).CombinedOutput(); err != nil {
		return fmt.Errorf("the Go block doesn't compile: %w\n%s", err, output)
	}
	return nil
}

// findExcerpt returns nil if a source has the excerpt, else where the closest one differs.
func findExcerpt(excerpt []string, sources []source) error {
	if len(excerpt) == 0 {
		return errors.New("the Go block is empty")
	}
	closest, most := "", 0
	for _, source := range sources {
		if n := matchingLines(excerpt, source.lines); n > most {
			closest, most = source.name, n
		}
	}
	switch most {
	case len(excerpt):
		return nil
	case 0:
		return fmt.Errorf("the Go block is no excerpt: no .go file has the line `%s`", excerpt[0])
	default:
		return fmt.Errorf("the Go block is no excerpt: %s comes closest, but doesn't go on with `%s`", closest, excerpt[most])
	}
}

// matchingLines returns how many of the excerpt's first lines are found in lines.
func matchingLines(excerpt, lines []string) int {
	end := slices.Index(excerpt, ellipsis)
	if end < 0 {
		n, _ := longestPrefix(excerpt, lines)
		return n
	}
	n, rest := longestPrefix(excerpt[:end], lines)
	if n < end {
		return n
	}
	return end + 1 + matchingLines(excerpt[end+1:], rest)
}

// longestPrefix returns the length of the longest prefix of want that lines contain, and
// the lines after its first occurrence.
func longestPrefix(want, lines []string) (length int, rest []string) {
	rest = lines
	for start := range lines {
		n := 0
		for n < len(want) && start+n < len(lines) && want[n] == lines[start+n] {
			n++
		}
		if n > length {
			length, rest = n, lines[start+n:]
		}
	}
	return length, rest
}
