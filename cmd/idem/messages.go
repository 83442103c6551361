package main

import (
	"cmp"
	"fmt"
	"io"
	"net/url"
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

func newMessages(w io.Writer, secrets []string) *messages {
	var pairs []string
	for _, secret := range secrets {
		pairs = append(pairs, secret, "xxxxx")
	}
	return &messages{w: w, hide: strings.NewReplacer(pairs...)}
}

var joinLines = strings.NewReplacer("\n\t", " ", "\n", "; ")

// printf writes one line.
func (m *messages) printf(format string, args ...any) {
	line := joinLines.Replace(m.hide.Replace(fmt.Sprintf(format, args...)))
	fmt.Fprintln(m.w, escape(line))
}

// Write takes one line of a log.
func (m *messages) Write(line []byte) (int, error) {
	m.printf("%s", strings.TrimSuffix(string(line), "\n"))
	return len(line), nil
}

// secretPatterns match the passwords in a URL or a DSN, also in one that is malformed or stands in
// the wrong place of the command line.
var secretPatterns = []*regexp.Regexp{
	regexp.MustCompile(`(?s)://[^:]*:(.+)@`),
	regexp.MustCompile(`(?s)(?:nats|tls|rediss?)://([^:]+)@`), // a token, or a password as redis-cli takes it
	regexp.MustCompile(`(?s):(.+)@(?:tcp\(|unix\(|/)`),
	regexp.MustCompile(`(?i)[?&]\w*password=([^&]+)`),
	regexp.MustCompile(`(?is)password\s*=\s*('(?:\\.|[^'\\])*'?|[^& ]+)`),
	regexp.MustCompile(`(?s)^-p(.+)`), // as mysql takes it
}

// findSecrets returns the passwords in the texts, in each form in which a message may have them,
// the longest first.
func findSecrets(texts []string) (secrets []string) {
	for _, text := range texts {
		for _, pattern := range secretPatterns {
			for _, match := range pattern.FindAllStringSubmatch(text, -1) {
				decoded, _ := url.PathUnescape(match[1])
				secrets = append(secrets, match[1], quotedContent(match[1]), decoded, quotedContent(decoded))
			}
		}
	}
	slices.SortFunc(secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	return slices.DeleteFunc(secrets, func(secret string) bool { return secret == "" })
}

// quotedContent returns what %q puts between the quotes.
func quotedContent(text string) string {
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}
