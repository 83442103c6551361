package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/examples/internal/kafkatest"
	"github.com/idem-go/idem/idemoutbox"
)

func TestService(t *testing.T) { kafkatest.TestService(t, serve) }

func TestKills(t *testing.T) { kafkatest.TestKills(t, serve) }

func TestPublisher(t *testing.T) {
	kafkatest.TestPublisher(t, func(t *testing.T, broker string) idemoutbox.Publisher {
		publisher, closePublisher, err := newPublisher(broker)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, closePublisher()) })
		return publisher
	})
}
