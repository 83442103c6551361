package compat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// tableDump is idem_claims as a release created and filled it.
type tableDump struct {
	WrittenAt time.Time
	Schema    string
	Rows      []string
}

func TestSQL(t *testing.T) {
	t.Parallel()
	sharesTableWith := map[string]string{"pgstore": "sqlstore-postgres", "sqlstore-postgres": "pgstore"}
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		record := func(t *testing.T) tableDump { return open(t).record(t) }
		withFixture(t, name, record, func(t *testing.T, dump tableDump) {
			t.Run("as it is", func(t *testing.T) { open(t).load(t, dump).check(t, dump) })
			t.Run("after Migrate", func(t *testing.T) {
				d := open(t).load(t, dump)
				require.NoError(t, d.migrate(t.Context()))
				d.check(t, dump)
			})
			if other, ok := sharesTableWith[name]; ok {
				t.Run("by "+other, func(t *testing.T) { databases[other](t).load(t, dump).check(t, dump) })
			}
		})
	})
}

func (d database) record(t *testing.T) tableDump {
	require.NoError(t, d.migrate(t.Context()))
	writeStore(t, d.store)
	writeResponses(t, d.inTx, "in-tx")
	require.True(t, d.first(handledMessage))
	return d.dump(t)
}

func (d database) dump(t *testing.T) tableDump {
	rows := d.texts(t, "SELECT "+d.spell("id, token, fingerprint, done, result, expires_at")+" FROM idem_claims ORDER BY id")
	return tableDump{WrittenAt: time.Now().UTC(), Schema: d.schema, Rows: rows}
}

func (d database) load(t *testing.T, dump tableDump) database {
	_, err := d.db.Exec(dump.Schema)
	require.NoError(t, err)
	d.insert(t, "idem_claims", dump.Rows)
	return d
}

func (d database) check(t *testing.T, dump tableDump) {
	checkStore(t, d.store, dump.WrittenAt)
	checkResponses(t, d.inTx, "in-tx")
	writeResponses(t, d.inTx, "new-endpoint")
	require.False(t, d.first(handledMessage))
	require.True(t, d.first(newMessage))
}
