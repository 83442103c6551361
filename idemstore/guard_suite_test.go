package idemstore_test

import (
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemtest"
	"github.com/stretchr/testify/require"
)

func TestGuardKeepsThePromisesOfGuards(t *testing.T) {
	store := storetest.Patient(idemstore.NewMemory())
	idemtest.TestGuard(t, func(t testing.TB) idem.IdempotencyGuard {
		guard, err := idemstore.NewGuard(store, "idemtest")
		require.NoError(t, err)
		return guard
	})
}
