package adapter

import (
	"context"
	"fmt"

	"github.com/idem-go/idem/idemoutbox"
)

// Hook edits out, the client's form of m, before a publisher sends it.
type Hook[T any] func(ctx context.Context, m idemoutbox.Message, out *T) error

// Call calls the hook, unless it is nil. An error is the result of m, which must not be sent then.
// It is permanent only if the hook says so: after a panic the message is retried, so that it is
// published as soon as the hook is fixed.
func (h Hook[T]) Call(ctx context.Context, m idemoutbox.Message, out *T) (err error) {
	if h == nil {
		return nil
	}
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the hook panicked: %v", value)
		}
	}()
	if err := h(ctx, m, out); err != nil {
		return fmt.Errorf("the hook failed: %w", err)
	}
	return nil
}
