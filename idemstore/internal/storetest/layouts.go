package storetest

import (
	"fmt"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// EachLayout runs a test in each layout of claims, and with -short only in the default.
func EachLayout(t *testing.T, test func(*testing.T, idemstore.ClaimLayout)) {
	for layout := range idemstore.OrderedClaims + 1 {
		if layout == idemstore.HashedClaims || !testing.Short() {
			t.Run(fmt.Sprint("layout ", layout), func(t *testing.T) { test(t, layout) })
		}
	}
}

// RowKey returns the key of a row that a message has in a layout.
func RowKey(layout idemstore.ClaimLayout, consumer string, id idem.Identity) idemstore.ID {
	if layout == idemstore.HashedClaims {
		return idemstore.MessageID(consumer, id)
	}
	return idemstore.OrderedMessageID(consumer, id)
}
