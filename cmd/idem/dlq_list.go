package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemdlq"
)

func (c *dlqCommand) listCommand() *cobra.Command {
	var withBody bool
	list := &cobra.Command{
		Use:   "list DLQ",
		Short: "List dead letters with their errors",
		Long: `List dead letters with their errors, and leave them in the queue.

` + dlqNames + `

RabbitMQ and SQS show a message only by delivering it. There, the dead letters that a listing has
passed are hidden from others until it ends, and it keeps a receipt for each: use --limit.`,
		Example: `  idem dlq list orders.dead --limit 20
  idem dlq list orders.dead --id order-17 --body --json`,
		Args: cobra.ExactArgs(1),
		RunE: c.onQueue(func(ctx context.Context) error { return c.runList(ctx, withBody) }),
	}
	list.Flags().BoolVar(&withBody, "body", false, "also print sums, keys, subjects, properties, headers and bodies")
	return list
}

func (c *dlqCommand) runList(ctx context.Context, withBody bool) error {
	listed, err := c.list(func(print func(row) error) error {
		_, err := c.visit(ctx, c.selection.filter(), func(l idemdlq.Letter) error { return print(newLetterRow(l, withBody)) })
		return err
	})
	if err == nil && listed == 0 {
		c.reportEmpty()
	}
	return err
}

type letterRow struct {
	ID         string    `json:"id"`
	MessageID  string    `json:"message_id"`
	ReadID     string    `json:"read_id,omitempty"`
	Origin     string    `json:"origin"`
	Time       time.Time `json:"time,omitzero"`
	Deliveries int       `json:"deliveries,omitzero"`
	Error      string    `json:"error"`
	Sum        string    `json:"sum,omitempty"`
	*content
}

func newLetterRow(l idemdlq.Letter, withBody bool) letterRow {
	r := letterRow{
		ID: l.ID, MessageID: l.MessageID, ReadID: l.ReadID, Origin: l.Origin,
		Time: timeOf(l), Deliveries: l.Deliveries, Error: l.Error,
	}
	if withBody {
		r.Sum = sumOf(l)
		r.content = newContent(l.Properties, l.Headers, l.Body)
	}
	return r
}

// timeOf returns a dead letter's time in UTC. A time after the year 9999 counts as unknown, since its
// producer has used the wrong unit, and JSON can't encode it.
func timeOf(l idemdlq.Letter) time.Time {
	if t := l.Time.UTC(); t.Year() <= 9999 {
		return t
	}
	return time.Time{}
}

func (r letterRow) columns() []column {
	deliveries := ""
	if r.Deliveries > 0 {
		deliveries = strconv.Itoa(r.Deliveries)
	}
	columns := []column{
		{"ID", r.ID}, {"MESSAGE ID", cmp.Or(r.ReadID, r.MessageID)}, {"ORIGIN", r.Origin}, {"TIME", formatTime(r.Time)},
		{"DELIVERIES", deliveries}, {"ERROR", r.Error},
	}
	if r.content != nil {
		columns = append(columns, column{"SUM", r.Sum})
	}
	return append(columns, r.content.columns()...)
}

// sumOf returns the hash of a whole dead letter, which tells apart those that share an id.
func sumOf(l idemdlq.Letter) string {
	hash := sha256.New()
	texts := []string{l.ID, l.MessageID, l.ReadID, l.Origin, l.Error, l.Time.UTC().Format(time.RFC3339Nano)}
	fmt.Fprintf(hash, "%+q %d %+q %+q ", texts, l.Deliveries, l.Properties, l.Headers) // which sorts the maps
	hash.Write(l.Body)
	return hex.EncodeToString(hash.Sum(nil)[:16])
}
