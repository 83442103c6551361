package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// messages is standard error. It hides passwords and escapes control characters, since errors quote
// the command line and what servers have said.
type messages struct {
	w    io.Writer
	hide *strings.Replacer
}

// newMessages hides the passwords of these URLs and arguments.
func newMessages(w io.Writer, texts []string) *messages {
	return &messages{w: w, hide: passwordHider(texts)}
}

// redisEcho matches what Redis repeats of a command that it doesn't know, which may be AUTH.
var redisEcho = regexp.MustCompile(`, with args beginning with:.*`)

var joinLines = strings.NewReplacer("\n\t", " ", "\n", "; ")

// printf writes one line.
func (m *messages) printf(format string, args ...any) {
	line := joinLines.Replace(m.hide.Replace(fmt.Sprintf(format, args...)))
	fmt.Fprintln(m.w, escape(redisEcho.ReplaceAllString(line, "")))
}

// Write takes one line of a log.
func (m *messages) Write(line []byte) (int, error) {
	m.printf("%s", strings.TrimSuffix(string(line), "\n"))
	return len(line), nil
}

// secretPatterns match the passwords in a URL or a DSN, also in one that is malformed or stands in
// the wrong place of the command line. The groups are a password and what stands on each side.
var secretPatterns = []*regexp.Regexp{
	regexp.MustCompile(`(?s)://[^:]*(:)(.+)(@)`),
	regexp.MustCompile(`(?s)(?:nats|tls|wss?|rediss?)(://)([^:]+)(@)`), // a token, or a password as redis-cli takes it
	regexp.MustCompile(`(?s)(:)(.+)(@(?:tcp\(|unix\(|\(|/))`),
	regexp.MustCompile(`(?i)[?&]\w*(password=)([^&]+)()`),
	regexp.MustCompile(`(?is)(password\s*=\s*)('(?:\\.|[^'\\])*'?|\S+)()`),
	regexp.MustCompile(`(?s)^(-p)(.+)()`), // as mysql takes it
}

// passwordHider hides a password only between its own delimiters. To hide it in the name of a user or
// a queue would hide a typo, and give the password away.
func passwordHider(texts []string) *strings.Replacer {
	hidden := map[string]string{}
	for _, text := range texts {
		for _, pattern := range secretPatterns {
			for _, match := range pattern.FindAllStringSubmatch(text, -1) {
				shown, masked := match[1]+match[2]+match[3], match[1]+"xxxxx"+match[3]
				for _, form := range []string{shown, quotedContent(shown), strings.TrimSpace(shown)} {
					hidden[form] = masked
				}
			}
		}
	}
	var pairs []string
	for _, form := range slices.SortedFunc(maps.Keys(hidden), func(a, b string) int { return cmp.Compare(len(b), len(a)) }) {
		pairs = append(pairs, form, hidden[form])
	}
	return strings.NewReplacer(pairs...)
}

// quotedContent returns what %q puts between the quotes.
func quotedContent(text string) string {
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}
