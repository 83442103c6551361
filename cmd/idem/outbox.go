package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// outboxCommand has the flags of idem outbox.
type outboxCommand struct {
	*app
	limit   uint
	body    bool
	all     bool
	failing bool
}

// state is one in which messages hold up their keys.
type state struct {
	name string
	all  func(*sqlstore.Outbox, context.Context) iter.Seq2[idemoutbox.Record, error]
	hint string // printed if no message is in this state
}

var (
	parked  = state{"parked", (*sqlstore.Outbox).AllParked, `"idem outbox failing" lists those that the relay retries`}
	failing = state{"failing", (*sqlstore.Outbox).AllFailing, `"idem outbox parked" lists those that the broker has refused`}
)

// resolution is what retry or discard does to messages.
type resolution struct {
	plan  string // with a verb for their number, and one for the outbox
	done  string
	apply func(*sqlstore.Outbox, context.Context, ...int64) (int64, error)
}

var (
	retry          = resolution{"This hands %s of the outbox %q back to the relay.", "Retried", (*sqlstore.Outbox).Retry}
	discard        = resolution{"This deletes %s of the outbox %q for good, unpublished.", "Discarded", (*sqlstore.Outbox).Discard}
	discardFailing = resolution{discard.plan, discard.done, (*sqlstore.Outbox).DiscardFailing}
)

func (a *app) outboxCommand() *cobra.Command {
	c := &outboxCommand{app: a}
	stats := &cobra.Command{
		Use:   "stats [OUTBOX...]",
		Short: "Show the backlog and the relay of each outbox",
		Long: `Show the backlog and the relay of each outbox, or of those that are named.

BACKLOG counts all unpublished messages, the parked ones included. OLDEST is the age of the oldest.
RELAY tells whether a relay holds the outbox's lease. An outbox is known once it has a message, or
has had a relay.`,
		Example: "  idem outbox stats\n  idem outbox stats events --json",
		RunE:    a.action(c.runStats),
	}
	discardCmd := c.resolveCommand("discard", "Delete parked messages for good, so that their keys go on", discard)
	discardCmd.Example += "\n  idem outbox discard events 43 --failing"
	discardCmd.Flags().BoolVar(&c.failing, "failing", false, `each SEQ is one of "idem outbox failing"`)
	discardCmd.MarkFlagsMutuallyExclusive("all", "failing") // in an outage, good messages fail too

	cmd := group("outbox", "Inspect outboxes, and resolve stuck messages", stats,
		c.listCommand(parked, "List the messages that the broker has refused, with their errors",
			"Later messages of a parked message's key wait until it is retried or discarded."),
		c.listCommand(failing, "List the messages that the relay keeps retrying, with their errors",
			"Their topic or queue may be missing, or the broker down. Later messages of their keys wait."),
		c.resolveCommand("retry", "Hand parked messages back to the relay", retry), discardCmd)
	a.addStoreFlags(cmd)
	return cmd
}

func (c *outboxCommand) listCommand(in state, short, more string) *cobra.Command {
	cmd := &cobra.Command{
		Use:     in.name + " OUTBOX",
		Short:   short,
		Long:    short + ", oldest first.\n" + more,
		Example: fmt.Sprintf("  idem outbox %[1]s events\n  idem outbox %[1]s events --limit 1 --body", in.name),
		Args:    cobra.ExactArgs(1),
		RunE:    c.action(func(ctx context.Context, args []string) error { return c.runList(ctx, args[0], in) }),
	}
	cmd.Flags().UintVar(&c.limit, "limit", 0, "at most this `number` of them")
	cmd.Flags().BoolVar(&c.body, "body", false, "also print headers and bodies")
	return cmd
}

func (c *outboxCommand) resolveCommand(name, short string, how resolution) *cobra.Command {
	cmd := &cobra.Command{
		Use:     name + " OUTBOX {SEQ... | --all}",
		Short:   short,
		Long:    short + `. SEQ is the first column of "idem outbox parked".`,
		Example: fmt.Sprintf("  idem outbox %[1]s events 41 42\n  idem outbox %[1]s events --all", name),
		Args:    cobra.MinimumNArgs(1),
		RunE: c.action(func(ctx context.Context, args []string) error {
			seqs, err := c.parseSeqs(args[1:])
			if err != nil {
				return err
			}
			return c.withOutbox(ctx, args[0], func(outbox *sqlstore.Outbox) error { return c.resolve(ctx, outbox, seqs, how) })
		}),
	}
	cmd.Flags().BoolVar(&c.all, "all", false, "all messages that are parked now")
	c.addYesFlag(cmd)
	return cmd
}

// knownOutboxes returns the wanted names, or all if there are none. A name that the store doesn't
// know is an error: it would look like an empty outbox.
func knownOutboxes(ctx context.Context, store *sqlstore.Store, wanted ...string) ([]string, error) {
	known, err := store.OutboxNames(ctx)
	if err != nil || len(wanted) == 0 {
		return known, err
	}
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			return nil, exitErrorf(exitNotFound, "there is no outbox %q; the store has %q", name, known)
		}
	}
	return wanted, nil
}

func (c *outboxCommand) withOutbox(ctx context.Context, name string, use func(*sqlstore.Outbox) error) error {
	return c.withSQLStore(ctx, outboxSubject, func(store *sqlstore.Store) error {
		if _, err := knownOutboxes(ctx, store, name); err != nil {
			return err
		}
		return use(store.Outbox(name))
	})
}

func (c *outboxCommand) runStats(ctx context.Context, wanted []string) error {
	return c.withSQLStore(ctx, outboxSubject, func(store *sqlstore.Store) error {
		names, err := knownOutboxes(ctx, store, wanted...)
		if err != nil {
			return err
		}
		rows := make([]statsRow, len(names))
		for i, name := range names {
			if rows[i], err = readStats(ctx, store.Outbox(name)); err != nil {
				return err
			}
		}
		if len(rows) == 0 {
			c.stderr.printf("No outbox has a message, or has had a relay.")
		}
		return printRows(newPrinter(os.Stdout, c.json), rows)
	})
}

func (c *outboxCommand) runList(ctx context.Context, name string, in state) error {
	return c.withOutbox(ctx, name, func(outbox *sqlstore.Outbox) error {
		listed, err := c.list(func(print func(row) error) error {
			var printed uint
			for rec, err := range in.all(outbox, ctx) {
				if err == nil {
					err = print(newParkedRow(rec, c.body))
				}
				if printed++; err != nil || printed == c.limit {
					return err
				}
			}
			return nil
		})
		if err == nil && listed == 0 {
			c.stderr.printf("The outbox %q has no %s messages; %s.", name, in.name, in.hint)
		}
		return err
	})
}

func (c *outboxCommand) parseSeqs(args []string) ([]int64, error) {
	if c.all == (len(args) > 0) {
		return nil, exitErrorf(exitUsage, "give either the SEQ of each message, or --all")
	}
	seqs := make([]int64, len(args))
	for i, arg := range args {
		var err error
		if seqs[i], err = strconv.ParseInt(trimCR(arg), 10, 64); err != nil || seqs[i] < 1 {
			return nil, exitErrorf(exitUsage, "a SEQ is %q, but must be a number from 1", arg)
		}
	}
	slices.Sort(seqs)
	return slices.Compact(seqs), nil
}

func (s state) notFound(outbox *sqlstore.Outbox, seq int64) error {
	return exitErrorf(exitNotFound, "the outbox %q has no %s message with the seq %d; %s", outbox.Name(), s.name, seq, s.hint)
}

// failingWith is parkedWith for failing messages. seqs is sorted, and not empty.
func failingWith(ctx context.Context, outbox *sqlstore.Outbox, seqs []int64) iter.Seq2[idemoutbox.Record, error] {
	return func(yield func(idemoutbox.Record, error) bool) {
		for rec, err := range outbox.AllFailing(ctx) {
			if err != nil || rec.Seq == seqs[0] {
				if seqs = seqs[1:]; !yield(rec, err) || err != nil || len(seqs) == 0 {
					return
				}
			}
		}
		yield(idemoutbox.Record{}, failing.notFound(outbox, seqs[0]))
	}
}

// parkedWith yields the parked messages with these seqs, and fails at one that isn't parked.
func parkedWith(ctx context.Context, outbox *sqlstore.Outbox, seqs []int64) iter.Seq2[idemoutbox.Record, error] {
	return func(yield func(idemoutbox.Record, error) bool) {
		for _, seq := range seqs {
			next, err := outbox.Parked(ctx, seq-1, 1)
			if err == nil && (len(next) == 0 || next[0].Seq != seq) {
				err = parked.notFound(outbox, seq)
			}
			if err != nil {
				yield(idemoutbox.Record{}, err)
				return
			}
			if !yield(next[0], nil) {
				return
			}
		}
	}
}

// resolve changes only the messages that it has counted, not those that are parked while it asks.
func (c *outboxCommand) resolve(ctx context.Context, outbox *sqlstore.Outbox, named []int64, how resolution) error {
	records := parkedWith(ctx, outbox, named)
	if c.all {
		records = outbox.AllParked(ctx)
	} else if c.failing {
		records, how = failingWith(ctx, outbox, named), discardFailing
	}
	var seqs []int64
	var first []parkedRow
	for rec, err := range records {
		if err != nil {
			return err
		}
		if seqs = append(seqs, rec.Seq); len(first) < previewRows {
			first = append(first, newParkedRow(rec, false))
		}
	}
	if len(seqs) == 0 {
		return c.report(how.done, 0, "message")
	}
	if err := preview(first); err != nil {
		return err
	}
	if more := len(seqs) - len(first); more > 0 {
		c.stderr.printf("... and %d more", more)
	}
	if err := c.confirm(ctx, fmt.Sprintf(how.plan, counted(len(seqs), "message"), outbox.Name())); err != nil {
		return err
	}
	changed, err := c.apply(ctx, outbox, seqs, how)
	if gone := int64(len(seqs)) - changed; err == nil && gone > 0 {
		err = exitErrorf(exitNotFound, "%d of the messages had been retried, published or discarded meanwhile", gone)
	}
	return cmp.Or(err, c.report(how.done, changed, "message"))
}

// resolveBatch is how many messages one statement changes.
const resolveBatch = 500

// apply stops between statements, so that its count is true after an interrupt too.
func (c *outboxCommand) apply(ctx context.Context, outbox *sqlstore.Outbox, seqs []int64, how resolution) (int64, error) {
	progress := progress{stderr: c.stderr, verb: how.done, noun: "message", printed: time.Now()}
	for batch := range slices.Chunk(seqs, resolveBatch) {
		if err := ctx.Err(); err != nil {
			return progress.count, err
		}
		n, err := how.apply(outbox, context.WithoutCancel(ctx), batch...)
		if progress.add(n); err != nil {
			return progress.count, fmt.Errorf("the outcome for %s is unknown: %w", counted(len(batch), "more message"), err)
		}
	}
	return progress.count, nil
}
