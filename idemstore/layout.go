package idemstore

import "github.com/idem-go/idem"

// ClaimLayout says under which keys pgstore and sqlstore keep the claims of messages. A hashed key
// lies on a random page of the table. An ordered one begins with the message's id, so the claims of
// ids that rise with time lie together, and a large table costs far less.
//
// The layout holds for [Inbox], [BatchInbox] and [Do] on a store's transactions, and for its First
// and FirstBatch. A Runner that wraps the store's must pass on the context and the claim's ID. All other
// claims stay hashed, also those of an inbox under [ClaimFirst]. So do Claim.ID and [IDFrom].
//
// HashedClaims and OrderedClaims don't see each other's claims. To go from one to the other, first
// deploy HashedAndOrderedClaims, and wait until every replica has had it for the longest window of any
// live claim. Otherwise handled messages count as new.
//
// On MySQL with ordered keys, a batch or First that has waited for a duplicate that is then rolled back
// can deadlock, or block its queue's newer messages until it commits. So during a switch, commit
// rather than roll back after First has reported a duplicate.
type ClaimLayout uint8

// The layouts.
const (
	// HashedClaims, the default, has one row for a message, under its [MessageID].
	HashedClaims ClaimLayout = iota
	// HashedAndOrderedClaims writes both rows, and a message is new only if both are.
	HashedAndOrderedClaims
	// OrderedClaims has one row, under its [OrderedMessageID].
	OrderedClaims
)

// OrderedMessageID returns the key of a message's row under [OrderedClaims], for Lookup or Forget of the
// [Store]. It has the first 16 bytes of the message's id in the clear. A message without an id has
// the zero ID.
func OrderedMessageID(consumer string, id idem.Identity) ID {
	if id.ID == "" {
		return ID{}
	}
	queue, hashed := NewID("queue", consumer, id.Destination), MessageID(consumer, id)
	key := ID{0xFF, queue[0], queue[1]}
	copy(key[3:19], id.ID)
	copy(key[19:], hashed[:])
	return key
}
