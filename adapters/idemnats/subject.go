package idemnats

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The functions in the destination of a subject transform that can be reversed.
var (
	wildcardFunction  = regexp.MustCompile(`^(?:\$(\d+)|{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}})$`)
	partitionFunction = regexp.MustCompile(`^{{\s*[pP]artition\s*\(.*\)\s*}}$`)
)

func tokens(subject string) []string { return strings.Split(subject, ".") }

// checkSubject returns an error unless a message can be published to subject.
func checkSubject(subject string) error {
	invalid := func(token string) bool {
		return token == "" || token == "*" || token == ">" || strings.ContainsAny(token, " \t\r\n")
	}
	if slices.ContainsFunc(tokens(subject), invalid) {
		return fmt.Errorf("%w: %q must have no space, wildcard or empty token", nats.ErrBadSubject, subject)
	}
	return nil
}

// overlap reports whether some subject matches both patterns.
func overlap(pattern, other string) bool {
	a, b := tokens(pattern), tokens(other)
	for i := range min(len(a), len(b)) {
		if a[i] == ">" || b[i] == ">" {
			return true
		}
		if a[i] != b[i] && a[i] != "*" && b[i] != "*" {
			return false
		}
	}
	return len(a) == len(b)
}

// isFilter reports whether a transform only selects subjects.
func isFilter(t jetstream.SubjectTransformConfig) bool {
	return t.Destination == "" || t.Destination == t.Source
}

// changes reports whether a transform, which may be nil, can make another subject of this one.
func changes(t *jetstream.SubjectTransformConfig, subject string) bool {
	return t != nil && !isFilter(*t) && t.Destination != subject && overlap(cmp.Or(t.Source, ">"), subject)
}

// mayProduce reports whether a transform may have made this subject of another one.
func mayProduce(t jetstream.SubjectTransformConfig, subject string) bool {
	pattern := tokens(t.Destination)
	for i, token := range pattern {
		switch {
		case wildcardFunction.MatchString(token), partitionFunction.MatchString(token):
			pattern[i] = "*"
		case strings.Contains(token, "{"): // another function may yield several tokens
			pattern[i] = ">"
		}
	}
	return !isFilter(t) && overlap(strings.Join(pattern, "."), subject)
}

// reverse returns the subject that a transform turns into stored. It fails if the transform drops
// or splits a token.
func reverse(t jetstream.SubjectTransformConfig, stored string) (subject string, ok bool) {
	values, ok := wildcardValues(tokens(t.Destination), tokens(stored))
	source, number := tokens(cmp.Or(t.Source, ">")), 0
	for i, token := range source {
		switch token {
		case "*":
			number++
			source[i] = values[strconv.Itoa(number)]
		case ">":
			source[i] = values[">"]
		}
	}
	return strings.Join(source, "."), ok && !slices.Contains(source, "")
}

// wildcardValues matches a subject with the destination of a transform. It returns what the
// source's wildcards stood for, under the keys "1", "2" and so on, and ">".
func wildcardValues(destination, subject []string) (values map[string]string, ok bool) {
	if len(subject) < len(destination) {
		return nil, false
	}
	values = make(map[string]string)
	for i, token := range destination {
		switch wildcard := wildcardFunction.FindStringSubmatch(token); {
		case token == ">":
			values[">"] = strings.Join(subject[i:], ".")
			return values, true
		case wildcard != nil:
			values[cmp.Or(wildcard[1], wildcard[2])] = subject[i]
		case token != subject[i] && !partitionFunction.MatchString(token): // the server computes a partition again
			return nil, false
		}
	}
	return values, len(subject) == len(destination)
}
