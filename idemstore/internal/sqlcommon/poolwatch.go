package sqlcommon

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

const (
	stallAfter     = 3 * time.Second
	stallWarnEvery = 10 * time.Minute
)

// PoolWatch warns if a store's handlers make no progress while its pool is full, or runs wait for a
// place, as when each handler waits for a second connection.
// It does nothing else, since a lock or slow work looks the same.
type PoolWatch struct {
	Store  string // the name of the package
	Logger *slog.Logger
	Stats  func() (inUse, size int) // of the pool, whose size is 0 if it has no limit; nil: the client doesn't tell
	Limit  *TxLimit                 // nil: none

	running   atomic.Int64
	succeeded atomic.Uint64
	armed     atomic.Bool // a check is due or under way
	warnedAt  time.Time   // belongs to that check
}

// Run calls a handler that holds a connection.
func (w *PoolWatch) Run(ctx context.Context, work func(context.Context) ([]byte, error)) ([]byte, error) {
	w.running.Add(1)
	defer w.running.Add(-1)
	w.arm()
	result, err := work(ctx)
	if err == nil {
		w.succeeded.Add(1)
	}
	return result, err
}

// arm keeps one timer going while enough handlers run to fill the pool or the limit.
func (w *PoolWatch) arm() {
	enough := int64(2)
	if w.Limit != nil && w.Limit.n == 1 {
		enough = 1
	}
	if w.running.Load() < enough || w.armed.Swap(true) {
		return
	}
	before := w.succeeded.Load()
	time.AfterFunc(stallAfter, func() {
		if w.succeeded.Load() == before {
			w.warnIfFull()
		}
		w.armed.Store(false)
		w.arm()
	})
}

func (w *PoolWatch) warnIfFull() {
	running := w.running.Load()
	if running == 0 || time.Since(w.warnedAt) < stallWarnEvery {
		return
	}
	if w.Stats == nil {
		w.warnIfRunsWait(running)
		return
	}
	inUse, size := w.Stats()
	poolIsFull := running >= 2 && size >= 2 && inUse >= size
	waiting := w.Limit.waiting()
	if !poolIsFull && waiting == 0 {
		return
	}
	w.warnedAt = time.Now()
	hint := "the handlers are slow, wait for a lock, or wait for a second connection; in the last case, read and write through " +
		w.Store + ".DB, and keep " + w.Store + ".WithMaxTransactions below the pool's size"
	if !poolIsFull {
		hint = "only the part of the pool that " + w.Store + ".WithMaxTransactions allows is full; the handlers are slow, or wait for a lock"
	}
	Warn(context.Background(), w.Logger, w.Store+": the pool is full, and no handler has succeeded lately",
		"for", stallAfter, "handlers", running, "connections", size, "waiting_at_limit", waiting, "hint", hint)
}

func (w *PoolWatch) warnIfRunsWait(running int64) {
	if waiting := w.Limit.waiting(); waiting > 0 {
		w.warnedAt = time.Now()
		Warn(context.Background(), w.Logger, w.Store+": all transactions that WithMaxTransactions allows are open, and no handler has succeeded lately",
			"for", stallAfter, "handlers", running, "waiting_at_limit", waiting, "hint", "the handlers or the database are slow")
	}
}
