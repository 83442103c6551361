package sqloutbox

import (
	"cmp"
	"slices"

	"github.com/idem-go/idem/idemoutbox"
)

// candidate is a message that may go into a page.
type candidate struct {
	lane, seq, size, stamp int64
	blocked                int // 1 if its lane has a failed message
	attempts               int // read only for addRecent
}

// page chooses the messages of one Fetch, within the bounds of its scan. The focus gets at most
// half of the bytes, so the scan goes on, also while a batch of runs hangs.
type page struct {
	idemoutbox.Scan
	chosen stamps
	lanes  map[int64]bool // of the chosen messages
	bytes  int64
	next   int64 // the lane after which the scan goes on, or 0
}

func newPage(scan idemoutbox.Scan) *page {
	scan.Focus = cmp.Or(scan.Focus, &idemoutbox.Focus{})
	return &page{Scan: scan, chosen: stamps{}, lanes: map[int64]bool{}}
}

func (p *page) add(c candidate) {
	p.chosen[c.seq], p.lanes[c.lane] = c.stamp, true
	p.bytes += c.size
}

func (p *page) focusHasBytesFor(c candidate) bool { return p.bytes+c.size <= int64(p.MaxBytes/2) }

// addHeads takes the result of a query with that limit, and advances the scan.
func (p *page) addHeads(heads []candidate, limit int) {
	slices.SortStableFunc(heads, func(a, b candidate) int { return cmp.Compare(a.lane, b.lane) })
	for i, c := range heads {
		// Overlapping transactions and a change of relay can leave a lane with two retries.
		if c.blocked == 0 && !p.lanes[c.lane] {
			p.add(c)
		}
		if i+1 == limit || len(p.chosen) == p.Limit || p.bytes >= int64(p.MaxBytes) {
			p.next = c.lane
			return
		}
	}
}

// planRuns returns the wanted lanes that may have messages, and the depth that fits them all.
func (p *page) planRuns(wanted []int64) (lanes []int64, depth int) {
	room := p.Limit - len(p.chosen)
	for _, lane := range wanted {
		scanned := lane > p.After && (p.next == 0 || lane <= p.next)
		if p.lanes[lane] {
			room++ // its head is part of its run
		}
		if p.lanes[lane] || !scanned {
			lanes = append(lanes, lane)
		}
	}
	if len(lanes) == 0 {
		return nil, 0
	}
	return lanes, min(p.Focus.Depth, room/len(lanes))
}

// addRuns goes by seq and stops at the first message that doesn't fit, so no run has a gap.
func (p *page) addRuns(runs []candidate) {
	slices.SortFunc(runs, func(a, b candidate) int { return cmp.Compare(a.seq, b.seq) })
	for _, c := range runs {
		if stamp, ok := p.chosen[c.seq]; ok && stamp == c.stamp || c.blocked != 0 {
			continue
		}
		if len(p.chosen) == p.Limit || !p.focusHasBytesFor(c) {
			return
		}
		p.add(c)
	}
}

// addRecent fills up to half of the page with the retries that have failed least often.
func (p *page) addRecent(due []candidate) {
	slices.SortFunc(due, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.attempts, b.attempts), cmp.Compare(a.seq, b.seq))
	})
	for _, c := range due {
		if len(p.chosen) < p.Limit/2 && p.focusHasBytesFor(c) && !p.lanes[c.lane] {
			p.add(c)
		}
	}
}
