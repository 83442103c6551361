package simulation

import (
	"cmp"
	"hash/crc32"
	"maps"
	"slices"

	"github.com/idem-go/idem/idemoutbox"
)

// outboxTable is the database of an outbox.
type outboxTable struct {
	*world
	rows               []*row // by rising Seq
	lastSeq, lastStamp int64
	lastDelete         moment

	leaseToken string
	leaseEnd   moment
}

type row struct {
	idemoutbox.Record
	entry    *entry
	lane     int64
	parked   bool
	retryAt  moment
	unlocked moment
}

func (r *row) String() string { return r.ID }

func (t *outboxTable) insert(e *entry) {
	t.lastSeq++
	t.lastStamp++
	lane := 1 + int64(crc32.ChecksumIEEE([]byte(cmp.Or(e.Key, e.ID))))
	t.rows = append(t.rows, &row{Record: idemoutbox.Record{Message: e.Message, Seq: t.lastSeq, Stamp: t.lastStamp}, entry: e, lane: lane})
}

// fetch returns the heads of the next lanes, and then as much of the focus as fits.
func (t *outboxTable) fetch(scan idemoutbox.Scan) (page idemoutbox.Page) {
	ready := t.readyRows(scan.Retries)
	var chosen, focused []*row
	for _, lane := range slices.Sorted(maps.Keys(ready)) {
		rows := ready[lane]
		if lane > scan.After && page.Next == 0 {
			if chosen = append(chosen, rows[0]); len(chosen) == scan.Limit {
				page.Next = lane
			}
		}
		if f := scan.Focus; f != nil && (slices.Contains(f.Keys, rows[0].Key) || slices.Contains(f.Seqs, rows[0].Seq)) {
			focused = append(focused, rows[:min(len(rows), max(f.Depth, 1))]...)
		}
	}
	for _, r := range focused {
		if len(chosen) < scan.Limit && !slices.Contains(chosen, r) {
			chosen = append(chosen, r)
		}
	}
	slices.SortFunc(chosen, func(a, b *row) int { return cmp.Compare(a.Seq, b.Seq) })
	for _, r := range chosen {
		page.Records = append(page.Records, r.Record)
	}
	return page
}

// readyRows returns, by lane, the retries that are due, or else the new rows of lanes without a failure.
func (t *outboxTable) readyRows(retries bool) map[int64][]*row {
	var failed []int64
	for _, r := range t.rows {
		if r.Attempts > 0 {
			failed = append(failed, r.lane)
		}
	}
	ready := map[int64][]*row{}
	for _, r := range t.rows {
		isDue := r.Attempts > 0 && !r.parked && t.reached(r.retryAt)
		isNew := r.entry.committed && !slices.Contains(failed, r.lane)
		if retries && isDue || !retries && isNew {
			ready[r.lane] = append(ready[r.lane], r)
		}
	}
	return ready
}

// find returns the row of seq, or nil if it is gone or is no longer the one that was fetched.
func (t *outboxTable) find(seq int64, fetched []idemoutbox.Record) *row {
	for _, r := range t.rows {
		if r.Seq == seq && !slices.ContainsFunc(fetched, func(f idemoutbox.Record) bool { return f.Seq == seq && f.Stamp != r.Stamp }) {
			return r
		}
	}
	return nil
}

func (t *outboxTable) delete(r *row) { t.rows, t.lastDelete = without(t.rows, r), t.now() }

// unpark is the operator, who retries or discards each parked message.
func (t *outboxTable) unpark(d dice) {
	for _, r := range slices.Clone(t.rows) {
		switch {
		case !r.parked:
		case d.percent(70):
			t.note("the operator retries %v", r)
			r.parked = false
		default:
			t.note("the operator discards %v", r)
			r.entry.vanished = true
			t.delete(r)
		}
	}
}
