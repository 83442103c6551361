package idemoutbox

import (
	"slices"
	"sync"
)

// The bound for each topic keeps one that fails in bulk from pushing out the others.
const (
	maxRecentOfTopic = maxBatchSize
	maxRecent        = 4 * maxRecentOfTopic
)

// recentFailures is the latest messages to have failed their first attempt. Their retries are the
// likeliest to succeed. Forgetting one does no harm, since the scan finds it too.
type recentFailures struct {
	mu     sync.Mutex
	latest []recentFailure // newest first
}

type recentFailure struct {
	seq   int64
	topic string
}

func (f *recentFailures) add(events []Event) {
	var added []recentFailure
	for _, e := range events {
		if e.Result == Retried && e.Attempt == 1 {
			added = append(added, recentFailure{e.Seq, e.Message.Topic})
		}
	}
	if len(added) == 0 {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	all := slices.Concat(added, f.latest)
	f.latest = all[:0]
	ofTopic := map[string]int{}
	for _, failure := range all {
		if ofTopic[failure.topic] < maxRecentOfTopic && len(f.latest) < maxRecent {
			ofTopic[failure.topic]++
			f.latest = append(f.latest, failure)
		}
	}
}

func (f *recentFailures) seqs() []int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	seqs := make([]int64, len(f.latest))
	for i, failure := range f.latest {
		seqs[i] = failure.seq
	}
	return seqs
}
