package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

type statsRow struct {
	Outbox      string   `json:"outbox"`
	Backlog     int64    `json:"backlog"`
	Parked      int64    `json:"parked"`
	OldestAge   seconds  `json:"oldest_age"`
	RelayActive bool     `json:"relay_active"`
	LeaseLeft   *seconds `json:"lease_left"` // negative since its end; nil if there has never been one
}

func readStats(ctx context.Context, outbox *sqlstore.Outbox) (statsRow, error) {
	stats, statsErr := outbox.Stats(ctx)
	lease, leaseErr := outbox.Lease(ctx)
	r := statsRow{
		Outbox: outbox.Name(), Backlog: stats.Backlog, Parked: stats.Parked,
		OldestAge: seconds(stats.OldestAge), RelayActive: lease.Held(),
	}
	if lease.Taken {
		r.LeaseLeft = new(seconds(lease.Left))
	}
	return r, cmp.Or(statsErr, leaseErr)
}

func (r statsRow) columns() []column {
	oldest, relay := "", "none has run"
	if r.Backlog > 0 {
		oldest = r.OldestAge.String()
	}
	if r.RelayActive {
		relay = fmt.Sprintf("active, lease ends in %v", *r.LeaseLeft)
	} else if r.LeaseLeft != nil {
		relay = fmt.Sprintf("none for %v", -*r.LeaseLeft)
	}
	return []column{
		{"OUTBOX", r.Outbox}, {"BACKLOG", fmt.Sprint(r.Backlog)}, {"PARKED", fmt.Sprint(r.Parked)},
		{"OLDEST", oldest}, {"RELAY", relay},
	}
}

type parkedRow struct {
	Seq      int64   `json:"seq"`
	ID       string  `json:"id"`
	Topic    string  `json:"topic"`
	Key      string  `json:"key"`
	Age      seconds `json:"age"`
	Attempts int     `json:"attempts"`
	Error    string  `json:"error"`
	*content
}

func newParkedRow(rec idemoutbox.Record, withBody bool) parkedRow {
	r := parkedRow{Seq: rec.Seq, ID: rec.ID, Topic: rec.Topic, Key: rec.Key, Age: seconds(rec.Age), Attempts: rec.Attempts, Error: rec.LastError}
	if withBody {
		r.content = newContent(nil, rec.Headers, rec.Body)
	}
	return r
}

func (r parkedRow) columns() []column {
	return append([]column{
		{"SEQ", strconv.FormatInt(r.Seq, 10)}, {"ID", r.ID}, {"TOPIC", r.Topic}, {"KEY", r.Key},
		{"AGE", r.Age.String()}, {"ATTEMPTS", strconv.Itoa(r.Attempts)}, {"ERROR", r.Error},
	}, r.content.columns()...)
}
