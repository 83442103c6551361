package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemdlq"
)

func (c *dlqCommand) redriveCommand() *cobra.Command {
	redrive := &cobra.Command{
		Use:   "redrive DLQ",
		Short: "Move dead letters back, so that they run again",
		Long: `Move dead letters back, so that they run again.

` + dlqNames + `

RabbitMQ, SQS and Redis need --to. On JetStream each message returns to its subject, and on Kafka
to its topic unless --to is given. On Kafka, JetStream and Redis every consumer group gets the
messages again, and skips them only while it remembers their ids. In a compacted Kafka topic, a
redriven record replaces the newer values of its key.

A redriven message runs after newer ones, and can overwrite what they have written. Let the handler
compare a version in the body, or discard such a message.

All selected messages go to --to, whatever their origin. The question counts them by origin, on
RabbitMQ and SQS only the first 1,000. It warns if some came from elsewhere, or are so old that a
guard may have forgotten them. With --yes there is no warning beforehand.

A dead letter is removed after the broker has confirmed the new message. An interrupted redrive
loses nothing. Repeat it soon, since a message may then arrive twice, with the same id. But never
repeat a redrive that a discard on Kafka has printed, since its --limit could now reach the message
that you want to discard. Run the discard again, which prints a new redrive if one is needed.

If a message comes straight back although its cause is fixed, redrive it again. A replica that saw
the message fail within the last hour, but did not reject it, still counts those failures, and may
give it only one attempt. On Kafka and under Watermill, a replica may even reject the message without
running it. That happens if the replica failed to reject it in the last 35 seconds, or lost the
delivery during each of its last two runs.`,
		Example: `  idem dlq redrive orders.dead --to orders --limit 1
  idem dlq redrive orders.dead --to orders --cause 5152df98 --since 7d --yes`,
		Args:    cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) error { return c.prepareRedrive() },
		RunE:    c.onQueue(c.runRedrive),
	}
	redrive.Flags().StringVar(&c.route.to, "to", "", "the `queue`, topic or stream in which the messages run again")
	redrive.Flags().BoolVar(&c.route.copy, "copy", false, "Kafka: delete nothing, which allows any filter; discard them afterwards")
	c.addYesFlag(redrive)
	return redrive
}

func (c *dlqCommand) prepareRedrive() error {
	c.route.redrive = true
	if before := c.selection.before; c.route.copy && before.isOpen() {
		return fmt.Errorf("--before is %q, but with --copy must be a past time in RFC 3339, so that a discard can select the same dead letters", before.text)
	}
	return nil
}

func (c *dlqCommand) runRedrive(ctx context.Context) error {
	filter, which := c.selection.filter(), c.describeFilter()
	if !c.yes { // on RabbitMQ and SQS a preview costs a delivery
		shown, err := c.preview(ctx)
		if err != nil {
			return err
		}
		if len(shown) > 0 { // others may come or go during the question, and SQS keeps no order
			filter.IDs, filter.Limit, which = shown, len(shown), counted(len(shown), "dead letter")
		}
	}
	if err := c.confirm(ctx, c.plan(which)); err != nil {
		return err
	}
	return c.move(ctx, filter)
}

func (c *dlqCommand) move(ctx context.Context, filter idemdlq.Filter) error {
	verb := "Moved"
	if c.route.copy {
		verb = "Copied"
	}
	found, progress := c.newSurvey(), c.newProgress(verb)
	moved, err := c.queue.Redrive(ctx, filter, func(l idemdlq.Letter) {
		found.add(l)
		progress.add(1)
	})
	if strays := c.strays(found); len(strays) > 0 {
		c.stderr.printf("Warning: %q has got messages that may not be its own: %v.", c.route.to, strays)
	}
	if err == nil {
		err = c.conclude(ctx, filter, found)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		c.adviseRepeat()
	case err == nil && c.route.copy && moved > 0:
		c.adviseDiscard()
	}
	return cmp.Or(err, c.report(verb, int64(moved), "dead letter"))
}

func (c *dlqCommand) adviseRepeat() {
	c.stderr.printf("Repeat the redrive soon. A message that was sent may still be a dead letter too, and would run again once its id is forgotten.")
	if c.selection.limit > 0 {
		c.stderr.printf("The same --limit would now reach further. If a discard gave you that number, run the discard again for a new one.")
	}
}

// adviseDiscard names the second step of --copy. Without --before, the same filters could also select
// newer dead letters, which weren't copied.
func (c *dlqCommand) adviseDiscard() {
	which := "the --id of each"
	if c.selection.causes != nil && c.selection.before.isSet() && c.selection.limit == 0 {
		which = "the same filters, including --before " + c.selection.before.text + ", and a --cause for each cause whose messages must never run"
	}
	c.stderr.printf(`The dead letters stay, and a later redrive would send them again. Now run "idem dlq discard" with %s. `+
		"If that is refused, redrive all within the window.", which)
}

// strays counts the dead letters that come from another queue than --to.
func (c *dlqCommand) strays(found *survey) origins {
	if c.route.to == "" {
		return nil
	}
	strays := maps.Clone(found.origins)
	delete(strays, c.kind.queueName(c.route.to))
	return strays
}

// maxHeld ends the count on RabbitMQ and SQS, where it takes each dead letter and has to put it back.
const maxHeld = 1000

// preview shows the first of the selected dead letters, and counts them by origin. If it has shown
// all, it returns their ids.
func (c *dlqCommand) preview(ctx context.Context) (ids []string, _ error) {
	filter := c.selection.filter()
	if !c.kind.isLog() && (filter.Limit == 0 || filter.Limit > maxHeld) {
		filter.Limit = maxHeld
	}
	var rows []letterRow
	found, err := c.visit(ctx, filter, func(l idemdlq.Letter) error {
		if len(rows) < previewRows {
			rows, ids = append(rows, newLetterRow(l, false)), append(ids, l.ID)
		}
		return nil
	})
	refused := errors.Is(err, idemdlq.ErrRefused)
	switch {
	case refused: // the broker may still allow the redrive
		c.stderr.printf("Not all dead letters can be shown or counted: %s", commandTerms.Replace(err.Error()))
		ids = nil
	case err != nil:
		return nil, err
	case found.count == 0:
		c.stderr.printf("%q has no dead letters now.", c.route.from)
	}
	err = preview(rows)
	if found.count > previewRows {
		c.stderr.printf("... and more")
		ids = nil
	}
	if found.count > 0 {
		c.stderr.printf("By origin: %v.", found.origins)
	}
	if filter.LimitReached(found.count) && filter.Limit != c.selection.limit {
		c.stderr.printf("The count has stopped at %d. Any others may have other origins.", found.count)
	}
	if strays := c.strays(found); len(strays) > 0 {
		c.stderr.printf("Warning: %q would get messages that may not be its own: %v.", c.route.to, strays)
	}
	c.warnOfAge(found, refused)
	if letters, ok := c.queue.(kafkaLetters); ok {
		c.warnOfCompaction(ctx, letters, found.origins)
	}
	return ids, err
}

// shortestWindow is the in-memory guard's default.
const shortestWindow = 5 * time.Minute

// warnOfAge is for dead letters whose messages a consumer may have handled, and forgotten since.
func (c *dlqCommand) warnOfAge(found *survey, someUnseen bool) {
	var reasons []string
	if !found.oldest.IsZero() && time.Since(found.oldest) > shortestWindow {
		reasons = append(reasons, "the oldest dead letter is "+formatAge(found.oldest)+" old")
	}
	if found.undated > 0 {
		reasons = append(reasons, "there is no time on "+counted(found.undated, "dead letter"))
	}
	if someUnseen {
		reasons = append(reasons, "some dead letters may have any age")
	}
	if reasons == nil {
		return
	}
	c.stderr.printf("Warning: %s. A message that was handled runs again if its window has passed: "+
		"by default 5 minutes for a guard, 1 hour for a shared guard, and 7 days for an inbox.", strings.Join(reasons, ", and "))
	if c.kind.isLog() {
		c.stderr.printf("On %s every group gets the messages, also one that has handled them.", c.kind.name)
	}
}

// warnOfCompaction is for the question. The redrive logs this too, but only once it has begun.
func (c *dlqCommand) warnOfCompaction(ctx context.Context, letters kafkaLetters, counts origins) {
	if err := letters.checkDeletable(ctx, c.route.from); err != nil && !c.route.copy {
		c.stderr.printf("Warning: %v.", err)
	}
	targets := slices.Sorted(maps.Keys(counts))
	if c.route.to != "" {
		targets = []string{c.route.to}
	}
	for _, topic := range targets {
		if strings.Contains(letters.cleanupPolicy(ctx, topic), "compact") {
			c.stderr.printf("Warning: %q is compacted. A redriven record replaces the newer values of its key, which Kafka then deletes.", topic)
		}
	}
}

func (c *dlqCommand) describeFilter() string {
	which := "all dead letters"
	if c.selection.limit > 0 {
		which = "at most " + counted(c.selection.limit, "dead letter")
	}
	return which + c.selection.conditions()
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
