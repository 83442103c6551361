package sqlstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
)

const (
	vitessManual = "https://github.com/idem-go/idem/blob/main/docs/vitess.md"
	dialectHint  = "this server is Vitess, so use the dialect sqlstore.Vitess, and vitess:// for the command idem; see " + vitessManual
	shardHint    = "a transaction can use only one shard, so OnShard and the Key of each event must have the key of the work's rows, " +
		"idem's tables the same vindex, and no savepoint may follow a read on another shard"
	modeProblem = "Vitess could commit work without its claim or its events"
	modeFix     = "put transaction_mode=%27single%27 into the DSN"
)

var (
	errMode       = errkind.New(idem.ErrInvalidOption, "%s: %s", modeProblem, modeFix)
	errVSchema    = errkind.New(idem.ErrInvalidOption, "in the VSchema, give idem's tables the same vindex as your own tables: see %s", vitessManual)
	errDirtyReads = errors.New("the connection is at READ UNCOMMITTED, so it would see what is later rolled back; " +
		"Vitess keeps the level of a transaction on its connection, so give such transactions another pool")
	errNoShardKey = errkind.New(idem.ErrInvalidOption, "the keyspace is sharded, so a claim needs the key of its work: "+
		"pass a context of sqlstore.OnShard, and use Inbox in place of BatchInbox, whose messages have no common shard")
	errNoShardColumn = errkind.New(idem.ErrInvalidOption, "the table is that of the dialect MySQL: "+
		"run ALTER TABLE idem_claims ADD COLUMN %s", strings.Join(strings.Fields(vitessShardColumn), " "))
	errBadShardKey   = errors.Join(sqlerr.ErrShardKey, idem.ErrInvalidOption)
	errUnmapped      = errkind.New(errBadShardKey, "the vindex can't map the key of OnShard; hash needs a number from 0, and a vindex for text needs UTF-8")
	errOtherShard    = errors.New(shardHint)
	errEndedOnVitess = fmt.Errorf("%w; Vitess also rolls back at a statement for another shard: %w", errEnded, errOtherShard)
)

// vitessCauses has what an error of Vitess means, by a part of its text.
var vitessCauses = []struct {
	text  string
	cause error
}{
	{"Column 'done' cannot be null", errMode},
	{"Column 'shard_key' cannot be null", errNoShardKey},
	{"Unknown column 'shard_key'", errNoShardColumn},
	{"could not map [NULL]", errNoShardKey},
	{"could not map", errUnmapped},
	{"cannot normalize", errUnmapped},
	{"does not have a primary vindex", errVSchema},
}

// explainVitess adds the cure to the error of a statement on idem_claims, if the server is Vitess.
func (s *Store) explainVitess(err error) error {
	if err == nil {
		return nil
	}
	if s.needsVitess.Load() {
		return fmt.Errorf("%w; %s", err, dialectHint)
	}
	for _, known := range vitessCauses {
		if s.isVitess() && strings.Contains(err.Error(), known.text) {
			return fmt.Errorf("%w: %w", known.cause, err)
		}
	}
	return s.withShardHint(err)
}

// withShardHint is explainVitess for errors of the work, whose tables may have columns of any name.
func (s *Store) withShardHint(err error) error {
	if s.isVitess() && isOtherShard(err) && !errors.Is(err, errOtherShard) {
		return fmt.Errorf("%w: %w", errOtherShard, err)
	}
	return err
}

func isOtherShard(err error) bool {
	return err != nil && strings.Contains(err.Error(), "multi-db transaction attempted")
}

// isLostShard reports whether Vitess has lost a transaction's shard, or its connection there. The
// connection to vtgate stays healthy.
func (s *Store) isLostShard(err error) bool {
	const interrupted, serverGone, serverLost = 1317, 2006, 2013
	if !s.isVitess() || err == nil || isOtherShard(err) { // which has the number of an interruption too
		return false
	}
	return slices.Contains([]int{interrupted, serverGone, serverLost}, sqlcommon.MySQLNumber(err)) ||
		slices.ContainsFunc([]string{"VT15001", "VT09032", "code = Unavailable", "no healthy tablet", "not allowed in state"}, func(text string) bool {
			return strings.Contains(err.Error(), text)
		})
}

// noteServer warns once if a server of that version needs the dialect Vitess.
func (s *Store) noteServer(ctx context.Context, version string) {
	isVitess := strings.Contains(version, "Vitess") || strings.Contains(version, "PlanetScale")
	if isVitess && !s.isVitess() && !s.needsVitess.Swap(true) {
		sqlcommon.Warn(ctx, s.logger, "sqlstore: work on another shard than its claim or its events can be lost", "hint", dialectHint)
	}
}
