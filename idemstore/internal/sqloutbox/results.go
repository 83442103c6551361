package sqloutbox

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/idem-go/idem/idemoutbox"
)

const (
	maxErrorSize = 2000
	// maxFailures keeps a statement under half a megabyte, even with the longest errors in hexadecimal.
	maxFailures = 100
)

// change is a statement that writes a result of the relay to some rows.
type change struct {
	verb      string
	statement string // with %s for the condition
	unwritten string // holds for a row that is still to be written
	params    params
}

// Delete implements idemoutbox.Store.
func (t *Table) Delete(ctx context.Context, seqs []int64) error {
	c := change{verb: "delete", statement: t.dialect.deleteUnlocked, unwritten: "TRUE", params: params{}}
	locked, err := t.apply(ctx, c, seqs, fetchedStamps(ctx))
	if err != nil {
		return err
	}
	return t.lockedError(c.verb, locked)
}

// setFailure is the SET clause of Dialect.failUnlocked.
const setFailure = " SET state = @state, attempts = @attempts, last_error = @error, retry_at = {later} "

// Fail implements idemoutbox.Store.
func (t *Table) Fail(ctx context.Context, token string, failures []idemoutbox.Failure) error {
	c := change{verb: "record failures", statement: t.dialect.failUnlocked, unwritten: "attempts < @attempts"}
	// Within the UPDATE, MySQL would lock the lease for as long as that waits. A takeover between
	// the two statements costs no order: each failed message was next in line for its key.
	held, err := query(ctx, t, c.verb, "SELECT 1 FROM {idem_outbox_leases} WHERE outbox = @outbox AND token = @token",
		params{"token": token}, scanValue[int])
	if len(held) == 0 {
		return err
	}

	stamps := fetchedStamps(ctx)
	var locked []int64
	for chunk := range slices.Chunk(failures, maxFailures) {
		var seqs []int64
		seqs, c.params = failureParams(chunk)
		skipped, err := t.apply(ctx, c, seqs, stamps)
		if err != nil {
			return err
		}
		locked = append(locked, skipped...)
	}
	return t.lockedError(c.verb, locked)
}

// failureParams returns the parameters of setFailure. One statement must serve failures that differ,
// since an error may name its message, and a backoff may be random.
func failureParams(failures []idemoutbox.Failure) (seqs []int64, p params) {
	var states, texts perRow[string]
	var attempts, micros perRow[int64]
	for _, f := range failures {
		state := "retrying"
		if f.Park {
			state = "parked"
		}
		seqs = append(seqs, f.Seq)
		states.add(f.Seq, state)
		texts.add(f.Seq, ErrorText(f.Error))
		attempts.add(f.Seq, int64(f.Attempts))
		micros.add(f.Seq, f.Backoff.Microseconds())
	}
	return seqs, params{"state": &states, "error": &texts, "attempts": &attempts, "micros": &micros}
}

// apply makes a change to the rows of seqs, and returns those that it skipped as locked. Waiting
// for one row would hold up the keys of all the others.
func (t *Table) apply(ctx context.Context, c change, seqs []int64, stamps stamps) (locked []int64, err error) {
	for chunk := range slices.Chunk(seqs, t.dialect.maxSeqs) {
		c.params["seqs"] = chunk
		where := "{in seqs} AND outbox = @outbox"
		if known, ok := stamps.of(chunk); ok {
			c.params["stamps"], c.params["pairs"] = known, pairs{chunk, known}
			where += " AND {stamped}"
		}
		n, err := t.exec(ctx, c.verb, fmt.Sprintf(c.statement, where), c.params)
		if err != nil {
			return nil, err
		}
		if n == int64(len(chunk)) {
			continue
		}
		left, err := query(ctx, t, c.verb, "SELECT seq FROM {idem_outbox} {by seq} WHERE "+where+" AND "+c.unwritten, c.params, scanValue[int64])
		if err != nil {
			return nil, err
		}
		locked = append(locked, left...)
	}
	return locked, nil
}

func (t *Table) lockedError(verb string, locked []int64) error {
	if len(locked) == 0 {
		return nil
	}
	return t.wrapError(verb, &idemoutbox.LockedError{Seqs: locked})
}

// stamps maps the seq of each row that was read to its created_at. A promoted standby hands out
// the seqs of the rows that it has missed again, but at another time.
type stamps map[int64]int64

func fetchedStamps(ctx context.Context) stamps {
	batch := idemoutbox.Fetched(ctx)
	s := make(stamps, len(batch))
	for i := range batch {
		s[batch[i].Seq] = batch[i].Stamp
	}
	return s
}

// of reports false if a stamp is not known, as when the caller is not a Relay.
func (s stamps) of(seqs []int64) ([]int64, bool) {
	known := make([]int64, len(seqs))
	for i, seq := range seqs {
		known[i] = s[seq]
	}
	return known, !slices.Contains(known, 0)
}

// ErrorText makes any error storable. One that the database refused would stop the relay.
func ErrorText(text string) string {
	text = text[:min(len(text), maxErrorSize)]
	return strings.ToValidUTF8(strings.ReplaceAll(text, "\x00", "?"), "?")
}
