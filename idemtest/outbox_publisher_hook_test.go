package idemtest

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter"
)

// gatedPublisher is a memoryPublisher whose gate edits each message, and decides what becomes of it.
func gatedPublisher(gate func(ctx context.Context, m *idemoutbox.Message) (send bool, result error)) PublisherSetup {
	setup := memoryPublisher(func(_ *idemoutbox.Message, result error) error { return result })
	broker := setup.Publisher
	setup.Publisher = idemoutbox.PublisherFunc(func(ctx context.Context, msgs []idemoutbox.Message) (results []error) {
		for _, m := range msgs {
			send, result := gate(ctx, &m)
			if send {
				broker.Publish(context.WithoutCancel(ctx), []idemoutbox.Message{m})
			}
			results = append(results, result)
		}
		return results
	})
	return setup
}

func TestHookSuiteFindsFaults(t *testing.T) {
	hook := adapter.Hook[idemoutbox.Message](scriptedHook(func(out *idemoutbox.Message, name, value string) {
		out.Headers = map[string]string{name: value}
	}))
	for _, fault := range []string{"none", "drops the edit", "sends anyway", "confirms", "parks", "fails the rest"} {
		var failure error
		setup := gatedPublisher(func(ctx context.Context, m *idemoutbox.Message) (bool, error) {
			err := hook.Call(ctx, *m, m)
			switch fault {
			case "drops the edit":
				m.Headers = nil
			case "sends anyway":
				return true, err
			case "confirms":
				return err == nil, nil
			case "parks":
				err = idemoutbox.Permanent(err)
			case "fails the rest":
				if err == nil {
					err = failure
				}
				failure = err
			}
			return err == nil, err
		})
		assert.Equal(t, fault != "none", fails(t, func(t testing.TB) { newPublisherTest(t, setup).hook() }), fault)
	}
}

func TestFullDestinationSuiteFindsFaults(t *testing.T) {
	errFull := errors.New("the queue is full")
	for _, fault := range []string{"none", "confirms", "confirms one retry", "parks"} {
		room, refused := 10, []string(nil)
		setup := gatedPublisher(func(_ context.Context, m *idemoutbox.Message) (bool, error) {
			switch {
			case room > 0:
				room--
				return true, nil
			case fault == "confirms", fault == "confirms one retry" && slices.Index(refused, m.ID) == 0:
				return false, nil
			case fault == "parks":
				return false, idemoutbox.Permanent(errFull)
			}
			refused = append(refused, m.ID)
			return false, errFull
		})
		failed := fails(t, func(t testing.TB) { newPublisherTest(t, setup).fullDestination(func() { room = 100 }) })
		assert.Equal(t, fault != "none", failed, fault)
	}
}
