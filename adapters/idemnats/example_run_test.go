package idemnats_test

import (
	"testing"

	"github.com/idem-go/idem/adapters/idemnats"
)

func TestExample(t *testing.T) { idemnats.RunExample(t, consume) }

func TestExampleOnANewServer(t *testing.T) { idemnats.RunExampleOnANewServer(t, consume) }

func TestExampleBesideAFailingReplica(t *testing.T) {
	idemnats.RunExampleBesideAFailingReplica(t, consume)
}
