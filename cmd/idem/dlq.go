package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemdlq"
)

const dlqNames = `DLQ is the dead-letter queue, topic or stream. On JetStream it is the subject prefix of
WithDeadLetterPrefix, and on SQS a queue's name or URL. A dead letter must meet all filters.`

// dlqCommand has the flags of idem dlq.
type dlqCommand struct {
	*app
	kind   *broker
	route  route
	filter idemdlq.Filter
	body   bool
}

func (a *app) dlqCommand() *cobra.Command {
	c := &dlqCommand{app: a}
	list := &cobra.Command{
		Use:   "list DLQ",
		Short: "List dead letters with their errors",
		Long: `List dead letters with their errors, and leave them in the queue.

` + dlqNames + `

RabbitMQ and SQS show a message only by delivering it. There, the dead letters that a listing has
passed are hidden from others until it ends, and it keeps a receipt for each: use --limit.`,
		Example: `  idem dlq list orders.dead --limit 20
  idem dlq list orders.dead --id order-17 --body`,
		Args: cobra.ExactArgs(1),
		RunE: a.action(c.runList),
	}
	list.Flags().BoolVar(&c.body, "body", false, "also print keys, subjects, properties, headers and bodies")

	redrive := &cobra.Command{
		Use:   "redrive DLQ",
		Short: "Move dead letters back, so that they run again",
		Long: `Move dead letters back, so that they run again.

` + dlqNames + `

RabbitMQ, SQS and Redis need --to. On JetStream each message returns to its subject, and on Kafka
to its topic unless --to is given. On Kafka, JetStream and Redis every consumer group gets the
messages again, and skips them only while it remembers their ids. In a compacted Kafka topic, a
redriven record replaces the newer values of its key.

All selected messages go to --to, whatever their origin. The question counts them by origin, on
RabbitMQ and SQS only the first 1,000. A warning follows if some came from elsewhere.

A dead letter is removed after the broker has confirmed the new message. An interrupted redrive
loses nothing and can be repeated; a message may then arrive twice, with the same id.

A replica that saw a message fail within the last hour, but did not reject it, still counts those
failures, and may give it only one attempt. On Kafka and under Watermill, where a redrive looks like
a redelivery, it gives it none if its own rejection failed in the last 35 seconds, or if the last two
runs there lost their delivery. Redrive such a message again.`,
		Example: `  idem dlq redrive orders.dead --to orders --limit 1
  idem dlq redrive orders.dead --to orders --origin orders --yes`,
		Args: cobra.ExactArgs(1),
		RunE: a.action(c.runRedrive),
	}
	redrive.Flags().StringVar(&c.route.to, "to", "", "the `queue`, topic or stream in which the messages run again")
	redrive.Flags().BoolVar(&c.route.copy, "copy", false, "Kafka: delete nothing, which allows any filter")
	a.addYesFlag(redrive)

	cmd := group("dlq", "List and redrive dead letters", list, redrive)
	flags := cmd.PersistentFlags()
	flags.StringVar(&a.broker, "broker", "", "the broker's `URL`, or $"+brokerVariable+"; see idem help urls")
	flags.StringArrayVar(&c.filter.IDs, "id", nil, "only those with this `id` or message id; may be repeated")
	flags.StringVar(&c.filter.Origin, "origin", "", "only those whose origin is this `name`, or goes on with / or @")
	flags.IntVar(&c.filter.Limit, "limit", 0, "at most this `number` of them")
	flags.BoolVar(&c.route.noDeliveryLimit, "assume-no-delivery-limit", false,
		"RabbitMQ: read a queue whose delivery limit is unknown; if it has one, listings delete messages")
	cmd.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case cmd.Flag("limit").Changed && c.filter.Limit < 1:
			return fmt.Errorf("--limit is %d, but must be at least 1", c.filter.Limit)
		case slices.Contains(c.filter.IDs, ""):
			return errors.New("--id is empty")
		}
		return nil
	}
	return cmd
}

func (c *dlqCommand) open(ctx context.Context, from string, redrive bool) (_ idemdlq.Queue, disconnect func(), _ error) {
	b, addr, err := c.brokerAddress()
	if err != nil {
		return nil, nil, err
	}
	c.kind, c.route.from = b, from
	if err := b.checkRoute(c.route, redrive); err != nil {
		return nil, nil, err
	}
	queue, disconnect, err := b.open(ctx, addr, c.route)
	if err != nil {
		return nil, nil, err
	}
	if err := c.trimIDs(ctx, queue); err != nil {
		disconnect()
		return nil, nil, err
	}
	return queue, disconnect, nil
}

// trimIDs applies trimCR to each id of the filter that no dead letter has as it is.
func (c *dlqCommand) trimIDs(ctx context.Context, queue idemdlq.Queue) error {
	withCR := slices.DeleteFunc(slices.Clone(c.filter.IDs), func(id string) bool { return trimCR(id) == id })
	if len(withCR) == 0 {
		return nil
	}
	unknown := slices.Clone(withCR)
	for letter, err := range queue.List(ctx, idemdlq.Filter{IDs: withCR}) {
		if err != nil {
			return err
		}
		unknown = slices.DeleteFunc(unknown, letter.HasID)
	}
	for i, id := range c.filter.IDs {
		if slices.Contains(unknown, id) {
			c.filter.IDs[i] = trimCR(id)
		}
	}
	return nil
}

func (c *dlqCommand) runList(ctx context.Context, args []string) error {
	queue, disconnect, err := c.open(ctx, args[0], false)
	if err != nil {
		return err
	}
	defer disconnect()
	listed, err := c.list(func(print func(row) error) error {
		return c.visit(ctx, queue, c.filter, func(r letterRow) error { return print(r) })
	})
	if err == nil && listed == 0 {
		c.stderr.printf("%q has no dead letters.", c.route.from)
	}
	return err
}

// visit lists dead letters, and fails if an id or the origin of the filter selects none.
func (c *dlqCommand) visit(ctx context.Context, queue idemdlq.Queue, filter idemdlq.Filter, each func(letterRow) error) error {
	missing, selected := slices.Clone(filter.IDs), 0
	for letter, err := range queue.List(ctx, filter) {
		if err != nil {
			return err
		}
		if err := each(newLetterRow(letter, c.body)); err != nil {
			return err
		}
		selected++
		missing = slices.DeleteFunc(missing, letter.HasID)
	}
	if len(missing) > 0 && !filter.LimitReached(selected) {
		return exitErrorf(exitNotFound, "the filter selects no dead letter of %q with the id %q", c.route.from, missing)
	}
	return c.checkOrigin(selected)
}

func (c *dlqCommand) checkOrigin(selected int) error {
	if selected == 0 && c.filter.Origin != "" {
		return exitErrorf(exitNotFound, "%q has no dead letter with the origin %q", c.route.from, c.filter.Origin)
	}
	return nil
}

func (c *dlqCommand) runRedrive(ctx context.Context, args []string) error {
	queue, disconnect, err := c.open(ctx, args[0], true)
	if err != nil {
		return err
	}
	defer disconnect()
	var shown []string
	if !c.yes { // on RabbitMQ and SQS a preview costs a delivery
		if shown, err = c.preview(ctx, queue); err != nil {
			return err
		}
	}
	filter, which := c.filter, c.describeFilter()
	if len(shown) > 0 { // others may come or go during the question, and SQS keeps no order
		filter.IDs, filter.Limit, which = shown, len(shown), counted(len(shown), "dead letter")
	}
	if err := c.confirm(ctx, c.plan(which)); err != nil {
		return err
	}
	verb := "Moved"
	if c.route.copy {
		verb = "Copied"
	}
	progress := progress{stderr: c.stderr, verb: verb, noun: "dead letter", printed: time.Now()}
	strays := origins{}
	moved, err := queue.Redrive(ctx, filter, func(l idemdlq.Letter) {
		progress.add(1)
		if name := c.originName(l.Origin); c.route.to != "" && name != c.targetName() {
			strays[name]++
		}
	})
	if len(strays) > 0 {
		c.stderr.printf("Warning: %q has got messages that may not be its own: %v.", c.route.to, strays)
	}
	if err == nil {
		err = c.checkOrigin(moved)
	}
	return cmp.Or(err, c.report(verb, int64(moved), "dead letter"))
}

// maxHeld ends the count on RabbitMQ and SQS, where it takes each dead letter and has to put it back.
const maxHeld = 1000

// preview shows the first of the selected dead letters, and counts them by origin. If it has shown
// all, it returns their ids.
func (c *dlqCommand) preview(ctx context.Context, queue idemdlq.Queue) (ids []string, _ error) {
	filter := c.filter
	if (c.kind == rabbitMQ || c.kind == sqsQueues) && (filter.Limit == 0 || filter.Limit > maxHeld) {
		filter.Limit = maxHeld
	}
	var rows []letterRow
	counts, seen := origins{}, 0
	err := c.visit(ctx, queue, filter, func(r letterRow) error {
		counts[c.originName(r.Origin)]++
		if seen++; seen <= previewRows {
			rows, ids = append(rows, r), append(ids, r.ID)
		}
		return nil
	})
	if errors.Is(err, idemdlq.ErrRefused) { // the broker may still allow the redrive
		c.stderr.printf("Not all dead letters can be shown or counted: %s", commandTerms.Replace(err.Error()))
		ids = nil
	} else if err != nil {
		return nil, err
	} else if len(rows) == 0 {
		c.stderr.printf("%q has no dead letters now.", c.route.from)
	}
	err = preview(rows)
	if seen > previewRows {
		c.stderr.printf("... and more")
		ids = nil
	}
	if len(counts) > 0 {
		c.stderr.printf("By origin: %v.", counts)
	}
	if filter.LimitReached(seen) && !c.filter.LimitReached(seen) {
		c.stderr.printf("The count has stopped at %d. Any others may have other origins.", seen)
	}
	if letters, ok := queue.(kafkaLetters); ok {
		c.warnOfCompaction(ctx, letters, counts)
	}
	return ids, err
}

// warnOfCompaction is for the question. The redrive logs this too, but only once it has begun.
func (c *dlqCommand) warnOfCompaction(ctx context.Context, letters kafkaLetters, counts origins) {
	targets := slices.Sorted(maps.Keys(counts))
	if c.route.to != "" {
		targets = []string{c.route.to}
	}
	for _, topic := range targets {
		if letters.isCompacted(ctx, topic) {
			c.stderr.printf("Warning: %q is compacted. A redriven record replaces the newer values of its key, which Kafka then deletes.", topic)
		}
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
func (c *dlqCommand) originName(origin string) string {
	if slash := strings.LastIndex(origin, "/"); slash >= 0 && c.kind != rabbitMQ {
		return origin[:slash]
	}
	return origin
}

func (c *dlqCommand) targetName() string {
	if c.kind == sqsQueues { // it may be a URL
		return path.Base(c.route.to)
	}
	return c.route.to
}

func (c *dlqCommand) describeFilter() string {
	which := "all dead letters"
	if c.filter.Limit > 0 {
		which = "at most " + counted(c.filter.Limit, "dead letter")
	}
	if c.filter.IDs != nil {
		which += fmt.Sprintf(" with the ids %q", c.filter.IDs)
	}
	if c.filter.Origin != "" {
		which += fmt.Sprintf(" of the origin %q", c.filter.Origin)
	}
	return which
}

func (c *dlqCommand) plan(which string) string {
	verb, target := "moves", "the original queue"
	if c.route.copy {
		verb = "copies"
	}
	if c.route.to != "" {
		target = strconv.Quote(c.route.to)
	}
	return fmt.Sprintf("This %s %s from %q to %s, to run again.", verb, which, c.route.from, target)
}

type letterRow struct {
	ID         string    `json:"id"`
	MessageID  string    `json:"message_id"`
	ReadID     string    `json:"read_id,omitempty"`
	Origin     string    `json:"origin"`
	Time       time.Time `json:"time,omitzero"`
	Deliveries int       `json:"deliveries,omitzero"`
	Error      string    `json:"error"`
	*content
}

func newLetterRow(l idemdlq.Letter, withBody bool) letterRow {
	r := letterRow{
		ID: l.ID, MessageID: l.MessageID, ReadID: l.ReadID, Origin: l.Origin,
		Time: l.Time.UTC(), Deliveries: l.Deliveries, Error: l.Error,
	}
	if withBody {
		r.content = newContent(l.Properties, l.Headers, l.Body)
	}
	return r
}

func (r letterRow) columns() []column {
	deliveries := ""
	if r.Deliveries > 0 {
		deliveries = strconv.Itoa(r.Deliveries)
	}
	return append([]column{
		{"ID", r.ID}, {"MESSAGE ID", cmp.Or(r.ReadID, r.MessageID)}, {"ORIGIN", r.Origin}, {"TIME", formatTime(r.Time)},
		{"DELIVERIES", deliveries}, {"ERROR", r.Error},
	}, r.content.columns()...)
}
