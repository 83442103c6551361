package main

import (
	"testing"

	"github.com/idem-go/idem"
	"github.com/stretchr/testify/require"
)

func TestOnlyTheGuardMailsEachCustomerOnce(t *testing.T) {
	broker, err := startBroker()
	require.NoError(t, err)
	defer broker.stop()
	guard, err := idem.NewGenerational()
	require.NoError(t, err)

	with, err := sell(t.Context(), broker, "with", guard)
	require.NoError(t, err)
	require.Equal(t, orders, with.mailed(once))
	require.Positive(t, with.failures)

	without, err := sell(t.Context(), broker, "without", nil)
	require.NoError(t, err)
	require.Positive(t, without.tooMany())
	require.Zero(t, without.mailed(never))
}
