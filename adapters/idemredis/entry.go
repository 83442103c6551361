package idemredis

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem/internal/adapter"
)

// entry is an entry as Redis stores it. A redis.XMessage has a map, which loses the order of the
// fields, and those that are repeated.
type entry struct {
	id         string
	fields     []string // names and values in turn
	deliveries int64    // only from claimScript
}

func entryOf(msg redis.XMessage) entry {
	e := entry{id: msg.ID}
	for _, name := range slices.Sorted(maps.Keys(msg.Values)) {
		e.fields = append(e.fields, name, fmt.Sprint(msg.Values[name]))
	}
	return e
}

func (e entry) message() redis.XMessage {
	msg := redis.XMessage{ID: e.id, Values: make(map[string]any, len(e.fields)/2)}
	for field := range slices.Chunk(e.fields, 2) {
		msg.Values[field[0]] = field[1]
	}
	return msg
}

// byName returns the fields, with the last value of one that is repeated.
func (e entry) byName() map[string]string {
	fields := make(map[string]string, len(e.fields)/2)
	for field := range slices.Chunk(e.fields, 2) {
		fields[field[0]] = field[1]
	}
	return fields
}

func isPublisherField(name string) bool {
	return !adapter.DescribesDeadLetter(name) && name != adapter.FirstIDHeader
}

// publisherFields returns the fields without those that a rejection or a redrive has added.
func (e entry) publisherFields() []string {
	var kept []string
	for field := range slices.Chunk(e.fields, 2) {
		if isPublisherField(field[0]) {
			kept = append(kept, field...)
		}
	}
	return kept
}

// readEntries is XRANGE.
func readEntries(ctx context.Context, client redis.UniversalClient, stream, first, last string, count int) ([]entry, error) {
	return parseEntries(client.Do(ctx, "xrange", stream, first, last, "count", count))
}

func parseEntries(cmd *redis.Cmd) ([]entry, error) {
	items, err := cmd.Slice()
	if err != nil {
		return nil, err
	}
	entries := make([]entry, len(items))
	for i, item := range items {
		e, ok := parseEntry(item)
		if !ok {
			return nil, fmt.Errorf("item %d of the response to %s is not an id with pairs of fields", i, cmd.Name())
		}
		entries[i] = e
	}
	return entries, nil
}

func parseEntry(item any) (e entry, ok bool) {
	parts, _ := item.([]any)
	if len(parts) < 2 {
		return e, false
	}
	e.id, _ = parts[0].(string)
	fields, ok := parts[1].([]any)
	for _, field := range fields {
		text, isText := field.(string)
		if !isText {
			return e, false
		}
		e.fields = append(e.fields, text)
	}
	if len(parts) > 2 {
		e.deliveries, _ = parts[2].(int64)
	}
	return e, ok && e.id != "" && len(fields)%2 == 0
}
