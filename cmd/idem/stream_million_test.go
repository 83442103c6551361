//go:build slow

package main

import (
	"os"
	"testing"
	"time"
)

// A short soak only goes past the first page of parked messages.
func TestAMillionRowsStreamSoak(t *testing.T) {
	rows := 1_000_000
	if length, err := time.ParseDuration(os.Getenv("IDEM_SOAK")); err == nil && length < time.Minute {
		rows = 101_000
	}
	eachDatabase(t, func(t *testing.T, d *database) {
		if rows < 1_000_000 && d.kind != "sqlite" {
			t.Skip("only in a soak of a minute or more")
		}
		d.migrated(t).fillParked(t, rows, 20)
		d.fillUnfinished(t, rows)
		requireStreams(t, d.shell, rows+1, "outbox", "parked", "events")
		requireStreams(t, d.shell, rows, "outbox", "parked", "events", "--json")
		requireStreams(t, d.shell, rows, "claims", "unfinished", "--json")
	})
}
