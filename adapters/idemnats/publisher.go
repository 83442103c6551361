package idemnats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/textproto"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/logging"
)

// Publisher publishes the messages of an outbox to JetStream. It is an [idemoutbox.Publisher].
//
// Within its duplicate window, a stream drops a second message with the same ID, even on another
// subject. The publisher can't tell that from a retry, so it only logs a warning.
type Publisher struct {
	js     jetstream.JetStream
	hook   *adapter.Hook[nats.Msg] // a pointer keeps Publisher comparable
	logger *slog.Logger
}

// NewPublisher returns a Publisher. A message's topic is its subject, its id is the header
// Nats-Msg-Id, which [Run] reads by default, and its key is the header [idemoutbox.KeyHeader].
func NewPublisher(js jetstream.JetStream) *Publisher { return &Publisher{js: js} }

// WithHook sets a function that edits each message before it is checked and sent, and returns p.
// Call it before the first use of p.
//
// The hook runs concurrently. It must not change m, so it replaces out.Data instead of editing it in
// place. Its error or panic fails that message alone, which is retried unless the error is
// [idemoutbox.Permanent].
func (p *Publisher) WithHook(hook func(ctx context.Context, m idemoutbox.Message, out *nats.Msg) error) *Publisher {
	p.hook = (*adapter.Hook[nats.Msg])(&hook)
	return p
}

// WithLogger sets the logger for warnings, and returns p. The default is slog.Default(). Call it
// before the first use of p.
func (p *Publisher) WithLogger(logger *slog.Logger) *Publisher {
	p.logger = logger
	return p
}

// Publish sends the messages concurrently, and waits until their streams have stored them.
//
// An error is permanent if the message is too large, or has a subject or a header that NATS
// can't carry unchanged. A stream that is missing or full is no permanent error.
//
// A stream drops a message whose id it knows, even from another subject. That counts as stored, since
// it is what a retry needs, and is logged with the id.
//
// NATS can't carry a subject with a space or a wildcard, or an id, key or header with a line break
// or a space at either end. A replicated stream of NATS 2.10 accepts a message that it has refused
// only after its duplicate window, which is 2 minutes by default.
func (p *Publisher) Publish(ctx context.Context, msgs []idemoutbox.Message) []error {
	if p.js == nil {
		err := fmt.Errorf("%w: idemnats.NewPublisher(nil): JetStream must not be nil", idem.ErrInvalidOption)
		return slices.Repeat([]error{err}, len(msgs))
	}
	results := make([]error, len(msgs))
	var wg sync.WaitGroup
	for i, m := range msgs {
		wg.Go(func() {
			if err := adapter.Call(ctx, func() error { return p.publish(ctx, m) }); err != nil {
				results[i] = fmt.Errorf("idemnats: publishing to %q: %w", m.Topic, explain(p.js.Conn(), err))
			}
		})
	}
	wg.Wait()
	return results
}

func (p *Publisher) publish(ctx context.Context, m idemoutbox.Message) error {
	msg := encode(m)
	if p.hook != nil {
		if err := p.hook.Call(ctx, m, msg); err != nil {
			return err
		}
	}
	if err := checkMessage(msg); err != nil {
		return idemoutbox.Permanent(err)
	}
	if err := checkConnected(p.js.Conn()); err != nil {
		return err
	}
	// The relay retries. The client's own retries would delay the other messages of the batch.
	ack, err := store(ctx, p.js, msg, jetstream.WithRetryAttempts(0))
	switch {
	case err == nil && ack.Duplicate:
		logging.Log(ctx, p.logger, slog.LevelWarn, "idemnats: the stream dropped a message as a duplicate", "id", m.ID, "subject", msg.Subject,
			"hint", "harmless after a retry; different messages of a stream need different ids, even on different subjects")
		return nil
	case errors.Is(err, nats.ErrMaxPayload):
		return idemoutbox.Permanent(fmt.Errorf("%w: %d bytes, the limit is %d", err, payloadSize(msg), p.js.Conn().MaxPayload()))
	case isRefusal(err):
		return idemoutbox.Permanent(err)
	default:
		return err
	}
}

func encode(m idemoutbox.Message) *nats.Msg {
	msg := &nats.Msg{Subject: m.Topic, Header: nats.Header{}, Data: m.Body}
	for name, value := range m.Headers {
		msg.Header.Set(name, value)
	}
	msg.Header.Set(jetstream.MsgIDHeader, m.ID)
	if m.Key != "" {
		msg.Header.Set(idemoutbox.KeyHeader, m.Key)
	}
	return msg
}

// checkMessage returns why NATS can't carry msg unchanged, or nil.
func checkMessage(msg *nats.Msg) error {
	for name, values := range msg.Header {
		for _, value := range values {
			// The client would change such a value, and two ids could become one.
			if strings.ContainsAny(value, "\r\n") || value != textproto.TrimString(value) {
				return fmt.Errorf("the header %.64q is %.64q, and must have no line break and no space at either end", name, value)
			}
		}
	}
	return checkSubject(msg.Subject)
}

// payloadSize returns the bytes of msg that count for the limits of servers and streams.
func payloadSize(msg *nats.Msg) int { return msg.Size() - len(msg.Subject) - len(msg.Reply) }
