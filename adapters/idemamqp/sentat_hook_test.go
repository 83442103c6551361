package idemamqp_test

import (
	"testing"

	"github.com/idem-go/idem/adapters/idemamqp"
)

func TestSentAtWithTheExamplesHook(t *testing.T) { idemamqp.CheckTimestampHook(t, setTimestamp) }
