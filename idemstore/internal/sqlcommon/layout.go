package sqlcommon

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/idemstore/internal/inboxmessage"
)

// Layout chooses the keys of a claim's rows. The claim's ID stays the hash, and so do its locks: they
// take an ID's first bytes, which ordered keys share.
type Layout idemstore.ClaimLayout

// The layouts.
const (
	Hashed  = Layout(idemstore.HashedClaims)
	Both    = Layout(idemstore.HashedAndOrderedClaims)
	Ordered = Layout(idemstore.OrderedClaims)
)

// Check refuses a value that is no layout. store is the name of the package.
func (l Layout) Check(store string) error {
	if l > Ordered {
		return errkind.New(idem.ErrInvalidOption, "%s: the claim layout is %d, but must be HashedClaims, HashedAndOrderedClaims or OrderedClaims", store, l)
	}
	return nil
}

// RunRows returns the keys of the rows of a Run's claim, at least one, in the order in which to write them.
func (l Layout) RunRows(ctx context.Context, id idemstore.ID) []idemstore.ID {
	if l == Hashed || id == (idemstore.ID{}) {
		return []idemstore.ID{id}
	}
	m := inboxmessage.From(ctx)
	if idemstore.MessageID(m.Consumer, m.Identity) != id {
		return []idemstore.ID{id}
	}
	rows := l.appendRows(nil, id, m.Consumer, m.Identity)
	sortKeys(rows)
	return rows
}

// BatchRows is RunRows for the ID of [NewBatchClaim]. A hashed row would cost each batch a random page.
func (l Layout) BatchRows(id idemstore.ID) []idemstore.ID {
	if l != Hashed {
		id = idemstore.OrderedMessageID("batch", idem.ID(fmt.Sprintf("%016x%x", time.Now().UnixNano(), id[:])))
	}
	return []idemstore.ID{id}
}

func (l Layout) appendRows(rows []idemstore.ID, hashed idemstore.ID, consumer string, message idem.Identity) []idemstore.ID {
	if l != Ordered {
		rows = append(rows, hashed)
	}
	if l != Hashed {
		rows = append(rows, idemstore.OrderedMessageID(consumer, message))
	}
	return rows
}

// sortKeys gives rows the order in which all transactions write them, so that they don't deadlock.
func sortKeys(rows []idemstore.ID) {
	slices.SortFunc(rows, func(a, b idemstore.ID) int { return bytes.Compare(a[:], b[:]) })
}
