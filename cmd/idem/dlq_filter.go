package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/idem-go/idem/idemdlq"
)

// selection has the filters of idem dlq.
type selection struct {
	ids, causes, sums []string
	origin, errorText string
	since, before     moment
	limit             int

	repeats []string // describes each value of a filter that has replaced another
	undated int      // how many dead letters were left out only because they have no time
}

func (s *selection) addFlags(flags *pflag.FlagSet) {
	flags.StringArrayVar(&s.ids, "id", nil, "only those with this `id` or message id; may be repeated")
	flags.StringVar(&s.origin, "origin", "", "only those whose origin is this `NAME`, or begins with NAME/ or NAME@")
	flags.StringArrayVar(&s.causes, "cause", nil, "only those of the cause with this `id`, from idem dlq stats; may be repeated")
	flags.StringVar(&s.errorText, "error", "", "only those whose error contains this `text`")
	flags.Var(&s.since, "since", "only those from this `time` on: RFC 3339, or an age such as 90m or 7d")
	flags.Var(&s.before, "before", "only those before this `time`: RFC 3339, or an age")
	flags.StringArrayVar(&s.sums, "sum", nil, "only those with this `hash`, from idem dlq list --body; may be repeated")
	flags.IntVar(&s.limit, "limit", 0, "at most this `number` of them")
	// --limit may be repeated, since the advice on Kafka adds one.
	for _, name := range []string{"origin", "error", "since", "before"} {
		flag := flags.Lookup(name)
		flag.Value = singleValue{flag.Value, flag, &s.repeats}
	}
}

// singleValue notes when a flag gets a second value, for which pflag silently drops the first.
type singleValue struct {
	pflag.Value
	flag    *pflag.Flag
	repeats *[]string
}

func (v singleValue) Set(text string) error {
	if v.flag.Changed && text != v.String() {
		*v.repeats = append(*v.repeats, fmt.Sprintf("--%s is both %q and %q, but takes one value", v.flag.Name, v.String(), text))
	}
	return v.Value.Set(text)
}

// prepare checks the flags once they are parsed.
func (s *selection) prepare(flags *pflag.FlagSet) error {
	switch {
	case flags.Changed("limit") && s.limit < 1:
		return fmt.Errorf("--limit is %d, but must be at least 1", s.limit)
	case slices.Contains(s.ids, ""):
		return errors.New("--id is empty")
	case slices.Contains(s.causes, ""):
		return errors.New("--cause is empty")
	case slices.Contains(s.sums, ""):
		return errors.New("--sum is empty")
	}
	for _, hashes := range [][]string{s.causes, s.sums} {
		for i, hash := range hashes {
			hashes[i] = trimCR(hash)
		}
	}
	return nil
}

// filter sets Where only if it has to, since some queues refuse a selective filter.
func (s *selection) filter() idemdlq.Filter {
	filter := idemdlq.Filter{IDs: s.ids, Origin: s.origin, Limit: s.limit}
	if s.causes != nil || s.sums != nil || s.errorText != "" || s.since.isSet() || s.before.isSet() {
		filter.Where = s.where
	}
	return filter
}

func (s *selection) where(l idemdlq.Letter) bool {
	switch {
	case !strings.Contains(l.Error, s.errorText),
		s.causes != nil && !slices.Contains(s.causes, causeOf(l.Error).id()),
		s.sums != nil && !slices.Contains(s.sums, sumOf(l)):
		return false
	case l.Time.IsZero() && (s.since.isSet() || s.before.isSet()):
		s.undated++
		return false
	}
	tooOld := s.since.isSet() && l.Time.Before(s.since.at)
	tooNew := s.before.isSet() && !l.Time.Before(s.before.at)
	return !tooOld && !tooNew
}

// conditions returns the words that follow "dead letters", with a space before them.
func (s *selection) conditions() (words string) {
	if s.ids != nil {
		words += fmt.Sprintf(" with the ids %q", s.ids)
	}
	if s.sums != nil {
		words += fmt.Sprintf(" with the sums %q", s.sums)
	}
	if s.origin != "" {
		words += fmt.Sprintf(" of the origin %q", s.origin)
	}
	if s.causes != nil {
		words += fmt.Sprintf(" of the causes %q", s.causes)
	}
	if s.errorText != "" {
		words += fmt.Sprintf(" with %q in the error", s.errorText)
	}
	if s.since.isSet() {
		words += " since " + formatTime(s.since.at)
	}
	if s.before.isSet() {
		words += " before " + formatTime(s.before.at)
	}
	return words
}

// checkFound returns an error if the filters, or one of their values, have selected nothing.
func (s *selection) checkFound(queue string, found *survey) error {
	var hint string
	if s.hasTextOfStats() {
		hint = `; to select a row of "idem dlq stats", pass its first column to --cause`
	}
	switch {
	case len(found.unseenIDs) > 0:
		return exitErrorf(exitNotFound, "the filter selects no dead letter of %q with the id %q", queue, found.unseenIDs)
	case len(found.unseenCauses) > 0:
		return exitErrorf(exitNotFound, "the filter selects no dead letter of %q with the cause %q%s", queue, found.unseenCauses, hint)
	case len(found.unseenSums) > 0:
		return exitErrorf(exitNotFound, "the filter selects no dead letter of %q with the sum %q", queue, found.unseenSums)
	case found.count == 0 && s.filter().Selective():
		return exitErrorf(exitNotFound, "%q has no dead letter%s%s", queue, s.conditions(), hint)
	}
	return nil
}

// hasTextOfStats reports whether a filter looks like an error that stats has masked or shortened.
func (s *selection) hasTextOfStats() bool {
	isText := func(id string) bool { return strings.Trim(id, "0123456789abcdef") != "" }
	return slices.ContainsFunc(s.causes, isText) || strings.Contains(s.errorText, "*") || strings.Contains(s.errorText, errorGap)
}

const day = 24 * time.Hour

// moment is a flag that takes a time or an age. An age becomes a time at once, so that it selects the
// same dead letters before and after a question.
type moment struct {
	text  string
	at    time.Time
	isAge bool
}

func (m *moment) Set(text string) error {
	if at, err := time.Parse(time.RFC3339, text); err == nil {
		*m = moment{text: text, at: at}
		return nil
	}
	age, err := parseAge(text)
	if err != nil || age < 0 {
		return errors.New("must be a time such as 2027-01-04T09:00:00Z, or an age such as 90m or 7d, from 0s to 65535d")
	}
	*m = moment{text: text, at: time.Now().Add(-age), isAge: true}
	return nil
}

func (m *moment) String() string { return m.text }

func (m *moment) Type() string { return "time" }

func (m *moment) isSet() bool { return m.text != "" }

// isOpen reports whether, as --before, it could select newer dead letters when the command is repeated.
func (m *moment) isOpen() bool { return m.isAge || m.at.After(time.Now()) }

func parseAge(text string) (time.Duration, error) {
	if number, inDays := strings.CutSuffix(text, "d"); inDays {
		days, err := strconv.ParseUint(number, 10, 16)
		return time.Duration(days) * day, err
	}
	return time.ParseDuration(text)
}

func formatAge(t time.Time) string {
	switch age := time.Since(t); {
	case t.IsZero():
		return ""
	case age >= 2*day:
		return fmt.Sprintf("%dd", age/day)
	default:
		return seconds(max(age, 0)).String()
	}
}
