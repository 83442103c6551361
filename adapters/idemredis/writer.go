package idemredis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem"
)

var (
	errUnconfirmed = errors.New("the entry was not confirmed")
	errRedirected  = errors.New("the cluster has redirected each attempt, as it does while the stream's slot is migrating")
)

// replication is the arguments of WAIT. The zero value waits for no replica.
type replication struct {
	replicas int
	timeout  time.Duration
}

func (r replication) validate() error {
	// Redis counts in milliseconds, and takes 0 for no timeout.
	if r.replicas < 0 || r.replicas > 0 && r.timeout < time.Millisecond {
		return fmt.Errorf("%w: idemredis: WithWait(%d, %v): replicas must be 0 or more, and the timeout at least 1ms",
			idem.ErrInvalidOption, r.replicas, r.timeout)
	}
	return nil
}

// enqueue adds WAIT to a pipeline. The function returns its result once the pipeline has run.
func (r replication) enqueue(ctx context.Context, pipeline redis.Pipeliner) (result func() error) {
	cmd := pipeline.Do(ctx, "wait", r.replicas, r.timeout.Milliseconds())
	return func() error {
		switch acknowledged, err := cmd.Int(); {
		case err != nil:
			return fmt.Errorf("WAIT: %w", err)
		case acknowledged < r.replicas:
			return fmt.Errorf("%d of %d replicas have acknowledged within %v", acknowledged, r.replicas, r.timeout)
		}
		return nil
	}
}

// writer adds entries: messages of an outbox, dead letters and redriven messages.
type writer struct {
	client redis.UniversalClient
	wait   replication
}

// addOne returns nil if the entry is confirmed.
func (w writer) addOne(ctx context.Context, args *redis.XAddArgs) error {
	if w.wait.replicas == 0 {
		return addError(args, w.client.XAdd(ctx, args), nil)
	}
	return w.addToStream(ctx, args.Stream, []*redis.XAddArgs{args})[0]
}

// add returns a result for each entry, which is nil if it is confirmed.
func (w writer) add(ctx context.Context, entries []*redis.XAddArgs) []error {
	if w.wait.replicas > 0 {
		return w.addByStream(ctx, entries)
	}
	return w.send(ctx, w.client.Pipeline(), entries)
}

// addByStream writes to each stream by itself, since streams may have different primaries.
func (w writer) addByStream(ctx context.Context, entries []*redis.XAddArgs) []error {
	batches, indexes := make(map[string][]*redis.XAddArgs), make(map[string][]int)
	for i, args := range entries {
		batches[args.Stream] = append(batches[args.Stream], args)
		indexes[args.Stream] = append(indexes[args.Stream], i)
	}
	results := make([]error, len(entries))
	var wg sync.WaitGroup
	for stream, batch := range batches {
		wg.Go(func() {
			for i, err := range w.addToStream(ctx, stream, batch) {
				results[indexes[stream][i]] = err
			}
		})
	}
	wg.Wait()
	return results
}

// addToStream writes only if the replicas are there. An entry that they haven't acknowledged stays
// on the primary, so each retry during their outage would add a duplicate.
func (w writer) addToStream(ctx context.Context, stream string, entries []*redis.XAddArgs) (results []error) {
	err := w.onPrimary(ctx, stream, func(pipeline redis.Pipeliner) error {
		present := w.wait.enqueue(ctx, pipeline)
		_, err := pipeline.Exec(ctx)
		// A demoted primary gets the entries anyway, since only its READONLY makes the client connect anew.
		if err = cmp.Or(err, present()); err != nil && !redis.HasErrorPrefix(err, "WAIT cannot be used with replica") {
			return err
		}
		results = w.send(ctx, pipeline, entries)
		return nil
	})
	if err != nil {
		return slices.Repeat([]error{err}, len(entries))
	}
	return results
}

// onPrimary calls use with a pipeline whose commands share a connection to the stream's primary.
// WAIT covers the writes of its own connection, and has no key by which a cluster client could route it.
func (w writer) onPrimary(ctx context.Context, stream string, use func(redis.Pipeliner) error) error {
	if single, ok := w.client.(*redis.Client); ok {
		return use(single.Pipeline())
	}
	// After its last redirect, a cluster client's Watch returns nil without having called the function.
	result := errRedirected
	err := w.client.Watch(ctx, func(tx *redis.Tx) error {
		result = use(tx.Pipeline())
		return result
	}, stream)
	return cmp.Or(err, result)
}

// send makes one round trip for the entries, and for their replication.
func (w writer) send(ctx context.Context, pipeline redis.Pipeliner, entries []*redis.XAddArgs) []error {
	added := make([]*redis.StringCmd, len(entries))
	for i, args := range entries {
		added[i] = pipeline.XAdd(ctx, args)
	}
	replicated := func() error { return nil }
	if w.wait.replicas > 0 {
		replicated = w.wait.enqueue(ctx, pipeline)
	}
	_, pipelineErr := pipeline.Exec(ctx)

	results := make([]error, len(entries))
	for i, args := range entries {
		if results[i] = addError(args, added[i], pipelineErr); results[i] == nil {
			results[i] = replicated()
		}
	}
	return results
}

// addError returns the result of one XADD. Only an entry id confirms it.
func addError(args *redis.XAddArgs, cmd *redis.StringCmd, pipelineErr error) error {
	switch id, err := cmd.Result(); {
	case errors.Is(err, redis.Nil): // after NOMKSTREAM
		return noDestination(args.Stream)
	case err != nil:
		return err
	case id == "":
		return errors.Join(errUnconfirmed, pipelineErr)
	}
	return nil
}

func noDestination(stream string) error { return fmt.Errorf("the stream %q doesn't exist", stream) }
