package pgstore

import (
	"log/slog"
	"testing"

	"github.com/idem-go/idem/idemstore/internal/sqltest"
	"github.com/idem-go/idem/internal/testkit"
)

// logged is what the package has logged in all tests.
var logged testkit.Log

func TestMain(m *testing.M) {
	sqltest.LimitParallel(3)
	slog.SetDefault(logged.Logger())
	m.Run()
}
