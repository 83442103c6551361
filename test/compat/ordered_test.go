package compat

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// Each layout finds the claims that a release wrote in a layout with which it shares a row.
func TestOrderedClaims(t *testing.T) {
	t.Parallel()
	layouts := map[string]idemstore.ClaimLayout{
		"hashed": idemstore.HashedClaims, "both": idemstore.HashedAndOrderedClaims, "ordered": idemstore.OrderedClaims,
	}
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		withFixture(t, "ordered-"+name, func(t *testing.T) tableDump {
			d := open(t)
			require.NoError(t, d.migrate(t.Context()))
			for writer, layout := range layouts {
				d.inLayout(layout).requireNew(t, writer, true)
			}
			return d.dump(t)
		}, func(t *testing.T, dump tableDump) {
			for reader, layout := range layouts {
				t.Run(reader, func(t *testing.T) {
					d := open(t).load(t, dump).inLayout(layout)
					for writer := range layouts {
						d.requireNew(t, writer, writer != reader && writer != "both" && reader != "both")
					}
				})
			}
		})
	})
}

// requireNew handles a message in each way. One id is shorter than the 16 bytes that an ordered key has
// of it, and the others are longer.
func (d database) requireNew(t *testing.T, prefix string, want bool) {
	require.Equal(t, want, inboxRuns(t, d.inTx, prefix+"-1"), "Inbox, written as %s", prefix)
	require.Equal(t, want, batchInboxRuns(t, d.inTx, prefix+"-0000000000000002"), "BatchInbox, written as %s", prefix)
	require.Equal(t, want, d.first(idem.ID(prefix+" ż\x00-0000000000000003")), "First, written as %s", prefix)
}
