package main

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/idem-go/idem/idemdlq"
)

// survey sums up the dead letters that a pass through the queue has selected.
type survey struct {
	tally
	kind    *broker
	origins origins

	unseenIDs, unseenCauses, unseenSums []string // of the filters
}

// newSurvey begins a pass.
func (c *dlqCommand) newSurvey() *survey {
	c.selection.undated = 0
	return &survey{
		kind: c.kind, origins: origins{},
		unseenIDs: slices.Clone(c.selection.ids), unseenCauses: slices.Clone(c.selection.causes), unseenSums: slices.Clone(c.selection.sums),
	}
}

func (s *survey) add(l idemdlq.Letter) {
	s.tally.add(l)
	s.origins[s.kind.originName(l.Origin)]++
	s.unseenIDs = slices.DeleteFunc(s.unseenIDs, l.HasID)
	if len(s.unseenCauses) > 0 {
		s.unseenCauses = without(s.unseenCauses, causeOf(l.Error).id())
	}
	if len(s.unseenSums) > 0 {
		s.unseenSums = without(s.unseenSums, sumOf(l))
	}
}

func without(values []string, value string) []string {
	return slices.DeleteFunc(values, func(v string) bool { return v == value })
}

// tally counts dead letters, and has the range of their times.
type tally struct {
	count, undated int
	oldest, newest time.Time
}

func (t *tally) add(l idemdlq.Letter) {
	t.count++
	if timeOf(l).IsZero() {
		t.undated++
		return
	}
	if t.oldest.IsZero() || l.Time.Before(t.oldest) {
		t.oldest = l.Time
	}
	if l.Time.After(t.newest) {
		t.newest = l.Time
	}
}

// origins counts dead letters by the queue, topic or stream that they came from.
type origins map[string]int

func (o origins) String() string {
	var counts []string
	for _, name := range slices.Sorted(maps.Keys(o)) {
		from := fmt.Sprintf("from %q", name)
		if name == "" {
			from = "without an origin"
		}
		counts = append(counts, fmt.Sprintf("%d %s", o[name], from))
	}
	return strings.Join(counts, ", ")
}

// originName cuts the details, such as an offset, off an origin.
func (b *broker) originName(origin string) string {
	if slash := strings.LastIndex(origin, "/"); slash >= 0 && b != rabbitMQ {
		return origin[:slash]
	}
	return origin
}

// queueName returns the name that origins have for a queue of the command line.
func (b *broker) queueName(queue string) string {
	if b == sqsQueues { // it may be a URL
		return path.Base(queue)
	}
	return queue
}
