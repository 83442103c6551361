package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemdlq"
)

func (c *dlqCommand) statsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "stats DLQ",
		Short: "Count dead letters by cause",
		Long: `Count dead letters by cause, and leave them in the queue. To select the dead letters of a row,
pass its first column to --cause.

` + dlqNames + `

A cause is an error in which each word with a digit or @ has become *, except for a short code after
"status", "code", "HTTP", "SQLSTATE" or "error". Dead letters that the broker itself has moved lack the
handler's error, so their row mixes causes.

The limits of list apply. If the count is partial, as for a long group of a FIFO queue, the exit code is 1.`,
		Example: `  idem dlq stats orders.dead
  idem dlq stats orders.dead --since 90m`,
		Args: cobra.ExactArgs(1),
		RunE: c.onQueue(c.runStats),
	}
}

func (c *dlqCommand) runStats(ctx context.Context) error {
	counts, progress := causes{}, c.newProgress("Counted")
	found, err := c.visit(ctx, c.selection.filter(), func(l idemdlq.Letter) error {
		counts.add(l)
		progress.add(1)
		return nil
	})
	switch {
	case err == nil && found.count == 0:
		c.reportEmpty()
	case err != nil && found.count > 0 && exitCodeOf(err) != exitNotFound:
		err = fmt.Errorf("the count is partial: %w", err)
	}
	if found.undated > 0 {
		c.stderr.printf("The ages leave out %s without a time.", counted(found.undated, "dead letter"))
	}
	return cmp.Or(err, printRows(newPrinter(os.Stdout, c.json), counts.rows()))
}

// causes counts dead letters by cause.
type causes map[cause]tally

func (c causes) add(l idemdlq.Letter) {
	cause := causeOf(l.Error)
	tally := c[cause]
	tally.add(l)
	c[cause] = tally
}

// rows returns the most frequent cause first.
func (c causes) rows() (rows []causeRow) {
	for cause, t := range c {
		rows = append(rows, causeRow{Cause: cause.id(), Count: t.count, Oldest: t.oldest.UTC(), Newest: t.newest.UTC(), Undated: t.undated, Error: cause})
	}
	slices.SortFunc(rows, func(a, b causeRow) int { return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Error, b.Error)) })
	return rows
}

type causeRow struct {
	Cause   string    `json:"cause"`
	Count   int       `json:"count"`
	Oldest  time.Time `json:"oldest,omitzero"`
	Newest  time.Time `json:"newest,omitzero"`
	Undated int       `json:"undated"`
	Error   cause     `json:"error"`
}

func (r causeRow) columns() []column {
	return []column{
		{"CAUSE", r.Cause}, {"COUNT", strconv.Itoa(r.Count)}, {"OLDEST", formatAge(r.Oldest)}, {"NEWEST", formatAge(r.Newest)},
		{"ERROR", string(r.Error)},
	}
}
