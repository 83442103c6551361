package idemoutbox

import (
	"context"
	"math"
	"sync"
)

// lane is what has one message under way at a time: a key, or a message without one.
type lane struct {
	key string
	seq int64
}

func laneOf(rec *Record) lane {
	if rec.Key == "" {
		return lane{seq: rec.Seq}
	}
	return lane{key: rec.Key}
}

// inFlight is the records that one loop has fetched and not finished. One goroutine at a time
// may wait on it.
type inFlight struct {
	mu      sync.Mutex
	records map[*batch][]Record
	changed chan struct{}
}

func newInFlight() *inFlight {
	return &inFlight{records: map[*batch][]Record{}, changed: make(chan struct{}, 1)}
}

// set says which records of b are unfinished.
func (f *inFlight) set(b *batch, records []Record) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(records) == 0 {
		delete(f.records, b)
	} else {
		f.records[b] = records
	}
	notify(f.changed)
}

// awaitBelow returns the lanes in flight once they are below both bounds, or ctx has ended.
func (f *inFlight) awaitBelow(ctx context.Context, maxLanes, maxBytes int) map[lane]bool {
	for {
		lanes, bytes := f.snapshot()
		if len(lanes) < maxLanes && bytes < maxBytes {
			return lanes
		}
		select {
		case <-f.changed:
		case <-ctx.Done():
			return lanes
		}
	}
}

func (f *inFlight) awaitEmpty(ctx context.Context) { f.awaitBelow(ctx, 1, math.MaxInt) }

func (f *inFlight) snapshot() (lanes map[lane]bool, bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	lanes = map[lane]bool{}
	for _, records := range f.records {
		for i := range records {
			lanes[laneOf(&records[i])] = true
			bytes += records[i].Size()
		}
	}
	return lanes, bytes
}

// notify leaves a signal in a channel with a buffer of one.
func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
