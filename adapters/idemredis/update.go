package idemredis

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/batch"
)

var (
	errClaimed = fmt.Errorf("%w: another process has claimed the entry", adapter.ErrLost)
	errGone    = fmt.Errorf("%w: the entry is not pending any more", adapter.ErrLost)
	errDeleted = errors.New("the entry was trimmed or deleted, so Redis can't deliver it again")
)

const (
	// maxBatch bounds the entries of one call, since a script blocks the server while it runs.
	maxBatch = 256

	// updatesInFlight lets an ack be sent while another batch is on its way.
	updatesInFlight = 2
)

// update acknowledges a pending entry, or sets its idle time.
type update struct {
	entry string
	count int64 // of its deliveries; if that has changed, another process has the entry
	ack   bool
	idle  time.Duration
}

// updateScript applies updates, and returns a word for each. ARGV has the group and the consumer,
// and for each update the entry, its count, and "ack" or the idle time in milliseconds.
//
// It looks for deleted entries itself, since XCLAIM treats them differently before Redis 7.0. If
// the user's ACL doesn't allow XRANGE, it goes by XCLAIM.
var updateScript = redis.NewScript(`
local stream, group, consumer = KEYS[1], ARGV[1], ARGV[2]

local function apply(id, count, action)
	local found = redis.pcall('XPENDING', stream, group, id, id, 1)
	if found.err and not string.find(found.err, 'NOGROUP', 1, true) then return found.err end
	local pending = found[1]
	if pending and pending[4] ~= count then return 'claimed' end
	if action == 'ack' then
		redis.call('XACK', stream, group, id)
		return 'done'
	end
	local stored = redis.pcall('XRANGE', stream, id, id)
	if not stored.err and #stored == 0 then
		redis.call('XACK', stream, group, id)
		return 'deleted'
	end
	if not pending then return 'gone' end
	local kept = redis.call('XCLAIM', stream, group, consumer, 0, id, 'IDLE', action, 'JUSTID')
	return kept[1] and 'done' or 'deleted'
end

local results = {}
for i = 3, #ARGV, 3 do
	results[#results + 1] = apply(ARGV[i], tonumber(ARGV[i + 1]), ARGV[i + 2])
end
return results`)

// sendUpdates makes one call for the updates that have piled up. It may be repeated.
func (s *source) sendUpdates(ctx context.Context, updates []update) ([]batch.Result[struct{}], error) {
	args := append(make([]any, 0, 2+3*len(updates)), s.group, consumer)
	for _, u := range updates {
		if u.ack {
			args = append(args, u.entry, u.count, "ack")
		} else {
			args = append(args, u.entry, u.count, u.idle.Milliseconds())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, maxCall) // a handler's own Ack may have no deadline
	defer cancel()
	words, err := updateScript.Run(ctx, s.client, []string{s.stream}, args...).StringSlice()
	if err != nil {
		return nil, explainDenial(err)
	}
	results := make([]batch.Result[struct{}], len(words))
	for i, word := range words {
		results[i].Err = updateError(word)
	}
	return results, nil
}

func updateError(word string) error {
	switch word {
	case "done":
		return nil
	case "claimed":
		return errClaimed
	case "gone":
		return errGone
	case "deleted":
		return errDeleted
	default:
		return errors.New(word)
	}
}

// isTransient reports whether err may pass by itself, as in a restart or a failover. It lists the
// errors that don't, since each version of Redis words the others differently within a script.
func isTransient(err error) bool {
	return !isDenied(err) && !redis.IsAuthError(err) && !errors.Is(err, adapter.ErrLost) && !errors.Is(err, redis.ErrClosed)
}
