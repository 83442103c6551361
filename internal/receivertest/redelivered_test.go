//go:build go1.25

package receivertest

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

type deliveredOften struct {
	*AutoAck[string]
	count int
}

func (d deliveredOften) DeliveryCount() int { return d.count }

func TestAHighDeliveryCountIsLoggedBeforeTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		var warnings []int
		r := &Receiver[deliveredOften]{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		r.Handle = func(context.Context, deliveredOften) error {
			warnings = append(warnings, strings.Count(log.String(), "idemstore.Quarantine"))
			return nil
		}
		for _, count := range []int{9, 10, 11} {
			require.NoError(t, r.Receive(t.Context(), deliveredOften{NewAutoAck("a", ID), count}))
		}
		assert.Equal(t, []int{0, 1, 1}, warnings)
		assert.Contains(t, log.String(), "deliveries=10")
	})
}

func TestADeliveryCountThatFailuresExplainIsNotLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		r := &Receiver[deliveredOften]{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		r.Handle = func(context.Context, deliveredOften) error { return errBroken }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, r.Receive(ctx, deliveredOften{NewAutoAck("a", ID), 9}))
		r.Handle = func(context.Context, deliveredOften) error { return nil }
		require.NoError(t, r.Receive(t.Context(), deliveredOften{NewAutoAck("a", ID), 10}))
		assert.NotContains(t, log.String(), "idemstore.Quarantine")
	})
}
