package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemdlq"
)

// dlqDiscard has the flags of idem dlq discard.
type dlqDiscard struct {
	*dlqCommand
	save            string
	all, assumeDead bool
}

func (c *dlqCommand) discardCommand() *cobra.Command {
	d := &dlqDiscard{dlqCommand: c}
	discard := &cobra.Command{
		Use:   "discard DLQ --save FILE",
		Short: "Delete dead letters that must never run",
		Long: `Delete dead letters that must never run, such as those that were repaired by hand.

` + dlqNames + `

The command first writes the selected dead letters to a new file, as "list --body --json" prints
them, with one value of a repeated header. It then asks, and deletes only what the file has. No
command restores the file. If a discard is interrupted, keep its file, and repeat it with another.
If some dead letters have gone meanwhile, the exit code is 3. If you change or remove the file
during the question, nothing is deleted.

Nothing is deleted if an --id names several dead letters: add --sum or --all. Nor is anything deleted
if a message may be live, because it has no origin, comes from DLQ itself, or has merely expired
on RabbitMQ: check the queue's name, and add --assume-dead.

Kafka deletes only from the start of a partition. If other dead letters are in the way, the command
says how many to redrive first. On RabbitMQ and SQS, the limits of list apply.`,
		Example: `  idem dlq discard orders.dead --id order-603 --save repaired.jsonl
  idem dlq discard orders.dead --cause 5bedb511 --save invalid.jsonl`,
		Args:    cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) error { return d.checkFlags() },
		RunE:    c.onQueue(d.run),
	}
	discard.Flags().StringVar(&d.save, "save", "", "the new `file` that gets a copy of the dead letters")
	discard.Flags().BoolVar(&d.all, "all", false, "allow a discard without a filter, or of several dead letters with one --id")
	discard.Flags().BoolVar(&d.assumeDead, "assume-dead", false, "also delete messages that may be live")
	c.addYesFlag(discard)
	return discard
}

func (d *dlqDiscard) checkFlags() error {
	switch {
	case d.save == "" || d.save == "-":
		return fmt.Errorf("--save is %q, but must name a new file for the copy", d.save)
	case len(d.selection.repeats) > 0: // without its first value, the filter would delete too much
		return errors.New(d.selection.repeats[0])
	case !d.all && !d.selection.filter().Selective():
		return errors.New("a discard needs --all, or a filter other than --limit")
	}
	return nil
}

func (d *dlqDiscard) run(ctx context.Context) error {
	saved, err := createCopy(d.save)
	if err != nil {
		return err
	}
	if err := d.saveAndAsk(ctx, saved); err != nil {
		return errors.Join(err, saved.remove())
	}
	if saved.count() == 0 {
		d.reportEmpty()
		return cmp.Or(saved.remove(), d.report("Discarded", 0, "dead letter"))
	}
	if err := saved.verify(); err != nil { // a changed file is the user's, so it stays
		return fmt.Errorf("nothing was deleted: %w", err)
	}

	// The copy is the only filter, so a dead letter that has arrived during the question stays.
	filter := idemdlq.Filter{Where: saved.has, Limit: saved.count()}
	if d.kind == rabbitMQ && d.selection.limit == 0 {
		filter.Limit = 0 // to keep the order, the whole queue is read again anyway, and a limit would slow that down
	}
	progress := d.newProgress("Discarded")
	discarded, err := d.queue.Discard(ctx, filter, func(l idemdlq.Letter) {
		saved.noteDeleted(l)
		progress.add(1)
	})
	switch {
	case errors.Is(err, idemdlq.ErrRefused) && discarded == 0:
		return errors.Join(err, saved.remove())
	case err != nil: // a deletion may have taken effect without a response, so the copy stays even if none was counted
		d.stderr.printf("Keep %q, which has all that was deleted. To go on, repeat the command with another file.", d.save)
	case discarded < saved.count():
		err = exitErrorf(exitNotFound, "didn't find %d of the %s in %q again; the broker may have deleted them at a delivery limit "+
			"or because they expired, or another reader has them; keep the file",
			saved.count()-discarded, counted(saved.count(), "dead letter"), d.save)
	}
	return cmp.Or(err, d.report("Discarded", int64(discarded), "dead letter"))
}

// saveAndAsk fills the copy, and returns nil if its dead letters may be deleted.
func (d *dlqDiscard) saveAndAsk(ctx context.Context, saved *letterCopy) error {
	if err := d.checkBeyondLimit(ctx); err != nil {
		return err
	}
	counts, progress, named := causes{}, d.newProgress("Saved"), map[string]bool{}
	found, err := d.visit(ctx, d.selection.filter(), func(l idemdlq.Letter) error {
		if err := cmp.Or(d.checkDead(l), d.checkNamedOnce(l, named)); err != nil {
			return err
		}
		counts.add(l)
		progress.add(1)
		return saved.add(l)
	})
	switch {
	case errors.Is(err, idemdlq.ErrRefused) && found.count > 0:
		return fmt.Errorf("%w; nothing was deleted, but --limit %d selects those within reach", err, found.count)
	case err != nil || found.count == 0:
		return err
	}
	if err := saved.finish(); err != nil {
		return err
	}
	if letters, ok := d.queue.(kafkaLetters); ok {
		if err := letters.checkDeletable(ctx, d.route.from); err != nil {
			return fmt.Errorf("nothing was deleted: %w", err)
		}
		if err := d.checkAtStart(ctx, saved, found.newest); err != nil {
			return err
		}
	}
	return d.ask(ctx, found, counts.rows())
}

func (d *dlqDiscard) ask(ctx context.Context, found *survey, rows []causeRow) error {
	if err := preview(rows[:min(len(rows), previewRows)]); err != nil {
		return err
	}
	if len(rows) > previewRows {
		d.stderr.printf("... and %s", counted(len(rows)-previewRows, "more cause"))
	}
	d.stderr.printf("By origin: %v.", found.origins)
	return d.confirm(ctx, fmt.Sprintf("This deletes %s of %q for good. The copy is in %q.", counted(found.count, "dead letter"), d.route.from, d.save))
}

// checkDead refuses a message that a live queue could have.
func (d *dlqDiscard) checkDead(l idemdlq.Letter) error {
	fromItself := idemdlq.Filter{Origin: d.kind.queueName(d.route.from)}
	var sign string
	switch {
	case d.assumeDead:
		return nil
	case l.Origin == "":
		sign = "has no origin"
	case d.kind != jetStream && fromItself.Match(l): // there an origin is a stream, and the queue is a prefix
		sign = "has this queue as its origin"
	case d.kind == rabbitMQ && l.Error == "expired": // as in a delay queue
		sign = "has merely expired"
	default:
		return nil
	}
	return fmt.Errorf("nothing was deleted: the message %q %s, so it may be live; if %q is a dead-letter queue, pass --assume-dead", l.ID, sign, d.route.from)
}

// checkNamedOnce refuses the second dead letter of an --id, which may be another message, or another
// group's. named has the ids of the earlier dead letters.
func (d *dlqDiscard) checkNamedOnce(l idemdlq.Letter, named map[string]bool) error {
	if d.all || d.selection.sums != nil {
		return nil
	}
	ids := slices.DeleteFunc(slices.Clone(d.selection.ids), func(id string) bool { return !l.HasID(id) })
	if i := slices.IndexFunc(ids, func(id string) bool { return named[id] }); i >= 0 {
		return fmt.Errorf(`nothing was deleted: the id %q names several dead letters; add a --sum from "idem dlq list --body", or --all`, ids[i])
	}
	for _, id := range ids {
		named[id] = true
	}
	return nil
}

// checkBeyondLimit finds an id, cause or sum that is unknown or ambiguous, where --limit would hide that.
func (d *dlqDiscard) checkBeyondLimit(ctx context.Context) error {
	s := &d.selection
	if s.limit == 0 || len(s.ids)+len(s.causes)+len(s.sums) == 0 {
		return nil
	}
	unlimited, named := s.filter(), map[string]bool{}
	unlimited.Limit = 0
	_, err := d.visit(ctx, unlimited, func(l idemdlq.Letter) error { return d.checkNamedOnce(l, named) })
	if errors.Is(err, idemdlq.ErrRefused) { // the limit may be there because a FIFO queue shows no more
		return nil
	}
	return err
}

// checkAtStart finds, before the question, what Kafka's Discard would refuse. Its advice never redrives a
// selected dead letter.
func (d *dlqDiscard) checkAtStart(ctx context.Context, saved *letterCopy, newest time.Time) error {
	const refusal = "nothing was deleted: Kafka deletes only from the start of a partition, and %s is behind a dead letter that isn't selected; "
	blocked := map[string]bool{} // by partition
	var deletable int
	var others tally
	for l, err := range d.queue.List(ctx, idemdlq.Filter{}) {
		if err != nil || deletable == saved.count() {
			return err
		}
		switch partition, _, _ := strings.Cut(l.ID, "@"); {
		case !saved.has(l):
			blocked[partition] = true
			others.add(l)
		case !blocked[partition]:
			deletable++
		case deletable > 0:
			return fmt.Errorf(refusal+"first discard the selected ones before it, by adding --limit %d", l.ID, deletable)
		default:
			// Without --before, dead letters that come back to an earlier partition would use up the limit.
			return fmt.Errorf(refusal+`unless "idem dlq list" shows a repaired one above it, in any partition, `+
				`run "idem dlq redrive %s --limit %d --before %s" once, and then this command again%s`,
				l.ID, d.route.from, others.count, justAfter(others.newest), d.adviseBefore(newest))
		}
	}
	return nil
}

// adviseBefore returns the end of the advice to repeat a discard after a redrive. A redriven message that
// fails again gets a new time, and perhaps a new error, so the same filters could then select it too.
func (d *dlqDiscard) adviseBefore(newest time.Time) string {
	switch before := d.selection.before; {
	case d.selection.ids != nil && !d.all: // a second dead letter of an id is refused
		return ""
	case !before.isSet():
		return ", adding --before " + justAfter(newest)
	case before.isOpen():
		return fmt.Sprintf(", with --before %s in place of %s", justAfter(newest), before.text)
	}
	return ""
}

// justAfter returns the next time that a Kafka record can have.
func justAfter(t time.Time) string { return t.Add(time.Millisecond).UTC().Format(time.RFC3339Nano) }
