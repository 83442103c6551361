package idemkafka

import (
	"log/slog"
	"time"
)

// stallInterval is when a stopped partition is first logged, and then how often.
const stallInterval = time.Minute

// reportStalls logs the partitions that receive nothing because of old, unsettled records.
func (s *Source) reportStalls(now time.Time) {
	unsettled := make(map[*Delivery]int)
	s.mu.Lock()
	share := s.share()
	for _, p := range s.assigned {
		p.noteRuns(now)
		if p.isStalled(share, now) && now.Sub(p.stallLogged) > stallInterval {
			p.stallLogged = now
			unsettled[p.out[0]] = len(p.out)
		}
	}
	s.mu.Unlock()
	for first, n := range unsettled {
		s.log(slog.LevelError, "idemkafka: a partition has stopped at a record that keeps failing",
			"record", first.String(), "unsettled", n, "share", share.records,
			"hint", "nothing is being received from it; reject sooner, with MaxAttempts and WithDeadLetterTopic")
	}
}

// noteRuns dates the runs that have begun since its last call, so that they needn't read the clock.
func (p *partition) noteRuns(now time.Time) {
	for _, d := range p.out {
		if d.hasHadTurn() && d.seenRunning.IsZero() {
			d.seenRunning = now
		}
	}
}

// isStalled goes by the first run of the oldest record. In a healthy backlog, too, a record can
// wait minutes for its turn.
func (p *partition) isStalled(s share, now time.Time) bool {
	if !p.isBlocked(s) {
		return false
	}
	since := p.out[0].seenRunning
	return !since.IsZero() && now.Sub(since) > stallInterval
}
