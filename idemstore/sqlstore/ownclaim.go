package sqlstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/internal/enclosing"
)

// Work that claims the ID of the claim around it would take itself for a duplicate, or wait for
// itself. The same ID in another table is another claim, so an equal ID alone is no error.

const ownClaimHint = "the work around this call has claimed the same ID; remove the inner Do, Once or First, or give it a name of its own"

var errOwnClaim = errkind.New(enclosing.ErrOwnClaim, "sqlstore: %s", ownClaimHint)

// holders returns the running transactions around ctx that have claimed id.
func holders(ctx context.Context, id idemstore.ID) (scopes []*txScope) {
	if id == (idemstore.ID{}) {
		return nil
	}
	for scope := innermost(ctx); scope != nil; scope = scope.outer {
		if scope.workCtx.Err() == nil && (scope.claim.ID == id || scope.batch != nil && scope.batch.IsNew(id)) {
			scopes = append(scopes, scope)
		}
	}
	return scopes
}

// isHeldAround reports whether work around ctx has claimed id on the store's pool, in a table of the
// same name.
func (s *Store) isHeldAround(ctx context.Context, id idemstore.ID) bool {
	return slices.ContainsFunc(holders(ctx, id), func(scope *txScope) bool {
		return scope.store.db == s.db && scope.store.table == s.table
	})
}

// explainClaim tells a Run that couldn't claim id whether it has met the work around it. Two pools
// may or may not reach the same table, and a wait for a batch's claim looks like an outage.
func (s *Store) explainClaim(ctx context.Context, id idemstore.ID, err error) error {
	switch {
	case len(holders(ctx, id)) == 0:
		return err
	case errors.Is(err, idemstore.ErrRunning) && s.isHeldAround(ctx, id):
		return errOwnClaim
	}
	return withOwnClaimHint(err)
}

func withOwnClaimHint(err error) error {
	return fmt.Errorf("%w; if both use one table: %s", err, ownClaimHint)
}

// recordUnlessOwn calls record, which reports for each message whether it is new in tx. It fails if
// a message is no duplicate, but claimed by the work around ctx.
func (s *Store) recordUnlessOwn(ctx context.Context, tx Tx, consumer string, messages []idem.Identity,
	record func(context.Context) ([]bool, error),
) ([]bool, error) {
	isHeld := func(message idem.Identity) bool { return len(holders(ctx, idemstore.MessageID(consumer, message))) > 0 }
	if innermost(ctx) == nil || !slices.ContainsFunc(messages, isHeld) {
		return record(ctx)
	}
	// In a second transaction on the same table, record would wait forever for the one around it.
	bounded, cancel := context.WithTimeout(ctx, time.Duration(s.timeout))
	defer cancel()
	first, err := record(bounded)
	if err != nil {
		return nil, withOwnClaimHint(err)
	}
	for i, message := range messages {
		if first[i] {
			continue
		}
		for _, scope := range holders(ctx, idemstore.MessageID(consumer, message)) {
			// Only the holder's own transaction sees its token, and only in the holder's table.
			switch stored, err := s.lookup(ctx, tx, scope.rows[0]); {
			case err != nil:
				return nil, s.wrapError("first", err)
			case stored != nil && stored.Token == scope.claim.Token:
				return nil, errOwnClaim
			}
		}
	}
	return first, nil
}
