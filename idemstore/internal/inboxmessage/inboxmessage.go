// Package inboxmessage lets an inbox tell a store which message a claim is for. A claim's ID is a hash,
// from which the store can't make an ordered key.
package inboxmessage

import (
	"context"

	"github.com/idem-go/idem"
)

// Message is what a claim's ID was made from.
type Message struct {
	Consumer string
	Identity idem.Identity // zero for a batch

	WindowIsDefault bool // neither an option nor the Runner has given the inbox a window
}

type key struct{}

// With returns a context for the Run of m's claim.
func With(ctx context.Context, m Message) context.Context { return context.WithValue(ctx, key{}, m) }

// Without returns a context for the handler, whose own Runs aren't those of the inbox.
func Without(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, nil) }

// From returns the message that ctx has, or else the zero Message.
func From(ctx context.Context) Message {
	m, _ := ctx.Value(key{}).(Message)
	return m
}
