package idemkafka

import (
	"log/slog"
	"time"
)

// stallInterval is when a stopped partition is first logged, and then how often.
const stallInterval = time.Minute

// stall is what is logged of a stopped partition.
type stall struct {
	first         *Delivery
	unsettled     int
	deadLetterErr error
}

// reportStalls logs the partitions that receive nothing because of old, unsettled records.
func (s *Source) reportStalls(now time.Time) {
	var stalls []stall
	s.mu.Lock()
	share := s.share()
	for _, p := range s.assigned {
		p.noteRuns(now)
		if p.isStalled(share, now) && now.Sub(p.stallLogged) > stallInterval {
			p.stallLogged = now
			stalls = append(stalls, stall{p.out[0], len(p.out), p.out[0].deadLetterErr})
		}
	}
	s.mu.Unlock()
	for _, stall := range stalls {
		advice := []any{"hint", "nothing is being received from it; reject sooner, with MaxAttempts and WithDeadLetterTopic"}
		if stall.deadLetterErr != nil {
			advice = []any{"error", stall.deadLetterErr, "hint", "nothing is being received from it while the record's dead letter can't be written"}
		}
		s.log(slog.LevelError, "idemkafka: a partition has stopped at a record that keeps failing",
			append([]any{"record", stall.first.String(), "unsettled", stall.unsettled, "share", share.records}, advice...)...)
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
