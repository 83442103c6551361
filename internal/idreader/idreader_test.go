package idreader

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemid"
)

func TestALoggerThatPanicsFailsNoMessage(t *testing.T) {
	withoutWriter := slog.New(slog.NewTextHandler(nil, nil))
	id, err := New(idemid.Header("id")).ID(idemid.Message{}, func() string { return "0@17" }, withoutWriter, "orders")
	require.NoError(t, err)
	require.Equal(t, "0@17", id)
}
