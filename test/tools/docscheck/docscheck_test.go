package main

import (
	"errors"
	"slices"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestCheck(t *testing.T) {
	block := func(code string) string { return "```go\n" + code + "\n```\n" }
	for name, c := range map[string]struct{ markdown, problem string }{
		"excerpt":              {block("one()\n   two()"), ""},
		"ellipses":             {block("// ...\none()\n// ...\nthree()\n// ..."), ""},
		"unmarked gap":         {"text\n\n" + block("one()\nthree()"), "docs/page.md:3: the Go block is no excerpt: a.go comes closest, but doesn't go on with `three()`"},
		"wrong order":          {block("three()\n// ...\none()"), "`one()`"},
		"two files":            {block("one()\n// ...\nfour()"), "`four()`"},
		"block in a quote":     {"> ```go\n> five()\n> ```", "no .go file has the line `five()`"},
		"empty block":          {block(""), "empty"},
		"whole file":           {block("// Package p compiles.\npackage p"), ""},
		"broken file":          {block("package p\nvar _ = missing"), "undefined: missing"},
		"links in code":        {"`f[T](x)`\n```sh\n[a](gone)\n```", ""},
		"good links":           {"# Top\n[a](#top) [b](../a.go) [c](/b.go) [d](https://example.com/x#y)", ""},
		"anchors":              {"[a](../README.md#whats-idemdo) [b](..#limits-1)", ""},
		"missing file":         {"a\n[b](gone.md)", "docs/page.md:2: link gone.md: the repository has no docs/gone.md"},
		"missing image":        {"![a](chart.svg)", "no docs/chart.svg"},
		"reference in a table": {"| a |\n|---|\n| [b] |\n\n[b]: gone.md", "no docs/gone.md"},
		"missing heading":      {"[a](../README.md#limits-2)", "README.md has no such heading"},
		"line anchor":          {"[a](../a.go#L1)", "whole file"},
		"outside":              {"[a](../../a.go)", "no ../a.go"},
	} {
		t.Run(name, func(t *testing.T) {
			repo, err := readRepository(fstest.MapFS{
				"a.go":         {Data: []byte("\tone()\n\n\ttwo()\n\tthree()\n")},
				"b.go":         {Data: []byte("four()\n")},
				"README.md":    {Data: []byte("# What's `idem.Do`?\n## Limits\n## Limits\n")},
				"docs/page.md": {Data: []byte(c.markdown)},
			})
			require.NoError(t, err)
			err = errors.Join(repo.check("docs/page.md")...)
			if c.problem == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.problem)
			}
		})
	}
}

func FuzzExcerptMaySkipAnyLines(f *testing.F) {
	f.Add("a\nb\na\nb\nc", uint8(1), uint8(2))
	f.Fuzz(func(t *testing.T, code string, keep, skip uint8) {
		lines := codeLines(code)
		from, to := min(int(keep), len(lines)), min(int(keep)+int(skip), len(lines))
		excerpt := slices.Concat(lines[:from], []string{ellipsis}, lines[to:])
		require.NoError(t, findExcerpt(excerpt, []source{{"a.go", lines}}))
	})
}
