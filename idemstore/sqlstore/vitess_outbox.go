package sqlstore

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/idemstore/internal/sqloutbox"
)

var errNoShard = errkind.New(idem.ErrInvalidOption, "the outbox is sharded, and each shard has its own messages and lease: "+
	"connect to one shard, with KEYSPACE:SHARD as the database, and run a relay for each")

func (o *Outbox) migrateVitess(ctx context.Context) error {
	if err := idemoutbox.ValidateName(o.Name()); err != nil {
		return err
	}
	_, err := sqlcommon.Call(ctx, o.store.timeout.OrDeadline(ctx), func(ctx context.Context) (struct{}, error) {
		return struct{}{}, o.store.migrateVitess(ctx, sqloutbox.Vitess.Schema, messagesTable, leasesTable)
	})
	if err != nil {
		return fmt.Errorf("outbox %q: migrate: %w", o.Name(), err)
	}
	return nil
}

// checkVitessEnqueue refuses a message without a key if there are shards. It would fail only for some work.
func (s *Store) checkVitessEnqueue(ctx context.Context, tx Tx, msgs []idemoutbox.Message) error {
	if scopeOf(ctx, tx) == nil { // or else a claim has checked the mode
		if err := requireSingleMode(ctx, tx); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(msgs, func(m idemoutbox.Message) bool { return m.Key == "" }) {
		return nil
	}
	conn, err := s.readSession(ctx, tx) // the outbox's own pool may be that of a relay
	if err != nil {
		return err
	}
	if column, err := s.shardedBy(ctx, tx, conn, messagesTable); err != nil || column == "" {
		return err
	}
	return fmt.Errorf("%w: its Key is empty, but on a sharded keyspace it must be the key of the work's rows", idemoutbox.ErrInvalid)
}

// vitessOutboxPool refuses statements that would reach several shards. It sets no isolation level, since
// Vitess would keep that on the connection.
type vitessOutboxPool struct {
	outboxPool
	store *Store
}

func (p vitessOutboxPool) Exec(ctx context.Context, query string, args []any) (int64, error) {
	if err := p.store.requireOneShard(ctx); err != nil {
		return 0, err
	}
	return p.outboxPool.Exec(ctx, query, args)
}

func (p vitessOutboxPool) Query(ctx context.Context, query string, args []any, each func(sqloutbox.Row) error) error {
	if err := p.store.requireOneShard(ctx); err != nil {
		return err
	}
	conn, err := p.db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	var level string
	if err := scanRow(ctx, conn, "SELECT @@transaction_isolation", nil, &level); err != nil {
		return err
	}
	if level == readUncommitted {
		discard(conn)
		return errDirtyReads
	}
	return scanRows(ctx, conn, query, args, func(rows *sql.Rows) error { return each(rows) })
}

// oneShardPool is for an operator's writes under the dialect MySQL, whose server may be Vitess. They name
// messages by seq, which each shard may have given out.
type oneShardPool struct {
	sqloutbox.DB
	store *Store
}

func (p oneShardPool) Exec(ctx context.Context, query string, args []any) (int64, error) {
	if err := p.store.requireOneShard(ctx); err != nil {
		return 0, err
	}
	return p.DB.Exec(ctx, query, args)
}

// requireOneShard asks Vitess each time, since a keyspace may be sharded while its relay runs.
func (s *Store) requireOneShard(ctx context.Context) error {
	pool, err := s.poolSession(ctx)
	if err != nil || !s.isVitess() && !s.needsVitess.Load() {
		return err
	}
	column, err := s.shardedBy(ctx, s.db, pool, messagesTable)
	switch {
	case column != "", pool.namesKeyRange():
		return s.explainVitess(errNoShard)
	case !s.isVitess() && sqlcommon.MySQLNumber(err) != 0: // the dialect MySQL needs no readable VSchema
		return nil
	}
	return err
}

var shardedRelaysFinding = idemstore.Finding{
	Kind: idemstore.FindingUnchecked, Warning: true,
	Problem: "the outbox is sharded, so its relays aren't checked", Fix: "check each shard, with KEYSPACE:SHARD as the database",
}
