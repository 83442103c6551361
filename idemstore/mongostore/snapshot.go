package mongostore

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// freshSnapshot returns the read concern with which a transaction that begins next reads one snapshot, and finds
// in it each write that was acknowledged before this call.
//
// On a replica set that is majority, since snapshot can lag behind a write with w=1. Across shards only snapshot
// reads one state. A mongos takes it at the latest time that it has heard of, so its clock must catch up first.
func (s *Store) freshSnapshot(ctx context.Context) (*readconcern.ReadConcern, error) {
	if !*s.sharded.Load() {
		return readconcern.Majority(), nil
	}
	return readconcern.Snapshot(), s.clock.catchUp(ctx)
}

// catchUpTimeout is how long one shard's outage delays the work on the others.
const catchUpTimeout = 2 * time.Second

// clusterClock brings a client's cluster time up to that of every shard. The driver passes that time on with each
// command, to whichever mongos it uses.
type clusterClock struct {
	askShards func() error
	logger    *slog.Logger

	mu      sync.Mutex      // protects what follows
	waiting []chan struct{} // for the next command, since one that is under way may have missed their writes
	serving bool            // a goroutine is in serve
	outage  bool            // no run waits
}

// catchUp fails only if ctx ends.
func (c *clusterClock) catchUp(ctx context.Context) error {
	select {
	case <-c.request():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// request returns a channel that is closed when the run may begin.
func (c *clusterClock) request() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	done := make(chan struct{})
	if c.outage {
		close(done)
		return done
	}
	c.waiting = append(c.waiting, done)
	if !c.serving {
		c.serving = true
		go c.serve()
	}
	return done
}

// serve sends one command for all runs that are waiting, until there are none.
func (c *clusterClock) serve() {
	for runs := c.takeWaiting(); len(runs) > 0; runs = c.takeWaiting() {
		err := c.askShards()
		if !isOutage(err) {
			release(runs)
			continue
		}
		logging.Log(context.Background(), c.logger, slog.LevelWarn,
			"mongostore: not all shards respond, so work may miss recent writes through another mongos", "error", err)
		c.setOutage(true)
		release(runs)
		for isOutage(err) {
			err = c.askShards()
		}
		c.setOutage(false)
		if err == nil {
			logging.Log(context.Background(), c.logger, slog.LevelInfo, "mongostore: all shards respond again")
		}
	}
}

func (c *clusterClock) takeWaiting() []chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	runs := c.waiting
	c.waiting, c.serving = nil, len(runs) > 0
	return runs
}

func (c *clusterClock) setOutage(outage bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	release(c.waiting)
	c.waiting, c.outage = nil, outage
}

func release(runs []chan struct{}) {
	for _, done := range runs {
		close(done)
	}
}

// askShards sends listDatabases, which reaches each shard, needs no privilege, and is in the stable API. It
// repeats a command that fails quickly, as in a restart of a mongos.
func (s *Store) askShards() error {
	ctx, cancel := context.WithTimeout(context.Background(), catchUpTimeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		_, err := s.claims.Database().Client().ListDatabaseNames(ctx, bson.D{})
		if !isOutage(err) || !backoff.Sleep(ctx, backoff.Exponential(attempt, 100*time.Millisecond, 500*time.Millisecond)) {
			return err
		}
	}
}

func isOutage(err error) bool {
	return err != nil && !errors.Is(err, mongo.ErrClientDisconnected)
}
