package sqlstore

import (
	"context"
	"encoding/binary"
	"strconv"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/internal/ctxvalue"
)

// OnShard returns a context whose claims lie on the shard of key, under the dialect [Vitess]. Other
// dialects ignore it. The key is the value by which the work's rows are sharded, such as an account's
// number as text. It must have 1 to 255 bytes, and be the same for each copy of a message.
//
// Pass the context to the handler that [idemstore.Inbox] returns, to [idemstore.Do], [idemstore.Once],
// [Store.First] or [Store.FirstBatch], or put it into the request before idemhttp. BatchInbox, ClaimFirst
// and the shared guard ignore it.
//
// On a sharded keyspace, a call without a key fails before the work, and uses no attempt. Work that writes
// on another shard fails. It may read there, but can't make a savepoint afterwards.
func OnShard(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, shardKey{}, &key)
}

type shardKey struct{}

const maxShardKey = 255

// onShard limits a statement to the shard of its context's key, if there is one.
const onShard = `{ AND shard_key = @shard_key}`

// shardOf returns nil if ctx has no key.
func shardOf(ctx context.Context) *string {
	key, _ := ctxvalue.Get[*string](ctx, shardKey{})
	return key
}

// withoutShard is for statements that look on all shards, or that a sharded keyspace is to refuse.
func (s *Store) withoutShard(ctx context.Context) context.Context {
	if !s.isVitess() {
		return ctx
	}
	return context.WithValue(ctx, shardKey{}, (*string)(nil))
}

// onOwnShard is for a claim outside of the work's transaction. Its key is a number that is made from the
// ID, and that every vindex can map.
func (s *Store) onOwnShard(ctx context.Context, id idemstore.ID) context.Context {
	if !s.isVitess() {
		return ctx
	}
	return OnShard(ctx, strconv.FormatUint(binary.BigEndian.Uint64(id[len(id)-8:])>>1, 10))
}

func (s *Store) checkShardKey(ctx context.Context) error {
	if !s.isVitess() {
		return nil
	}
	if key := shardOf(ctx); key != nil && (*key == "" || len(*key) > maxShardKey) {
		return errkind.New(errBadShardKey, "sqlstore: the key %.40q of OnShard has %d bytes, but must have 1 to %d", *key, len(*key), maxShardKey)
	}
	return nil
}
