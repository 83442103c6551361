package idemtest

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/idem-go/idem/idemoutbox"
)

var errHook = errors.New("idemtest: the hook failed")

// TestPublishHook tests a publisher's hook on its client's message, of type T: the edits are sent,
// and an error or panic fails that message alone.
//
// The function open returns a setup whose publisher has the hook. The function setHeader adds a
// header to the client's message.
func TestPublishHook[T any](
	t *testing.T,
	open func(hook func(context.Context, idemoutbox.Message, *T) error) PublisherSetup,
	setHeader func(out *T, name, value string),
) {
	t.Helper()
	newPublisherTest(t, open(scriptedHook(setHeader))).hook()
}

// scriptedHook returns a hook that does what the body of a message says.
func scriptedHook[T any](setHeader func(out *T, name, value string)) func(context.Context, idemoutbox.Message, *T) error {
	return func(_ context.Context, m idemoutbox.Message, out *T) error {
		setHeader(out, "edited", m.ID)
		switch string(m.Body) {
		case "fail":
			return errHook
		case "park":
			return idemoutbox.Permanent(errHook)
		case "panic":
			panic(errHook)
		}
		return nil
	}
}

func (p *publisherTest) hook() {
	const first, failing, parked, panicking, last = 0, 1, 2, 3, 4
	msgs := p.messages(last + 1)
	msgs[failing].Body, msgs[parked].Body, msgs[panicking].Body = []byte("fail"), []byte("park"), []byte("panic")

	errs := p.publish(p.ctx, msgs)
	if err := errs[failing]; !errors.Is(err, errHook) || idemoutbox.IsPermanent(err) {
		p.Fatalf("after an error of the hook Publish returned %v; want that error, not permanent", err)
	}
	if err := errs[parked]; !errors.Is(err, errHook) || !idemoutbox.IsPermanent(err) {
		p.Fatalf("after a permanent error of the hook Publish returned %v; want that error, permanent", err)
	}
	if err := errs[panicking]; err == nil || !strings.Contains(err.Error(), errHook.Error()) || idemoutbox.IsPermanent(err) {
		p.Fatalf("after a panic of the hook Publish returned %v; want an error with its value, not permanent", err)
	}
	if err := errors.Join(errs[first], errs[last]); err != nil {
		p.Fatalf("Publish returned %v for a message whose hook succeeded", err)
	}

	for i := range msgs {
		msgs[i].Headers = map[string]string{"edited": msgs[i].ID}
	}
	p.expect(msgs[first], msgs[last])
}
