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
	open := map[string]func(*testing.T) database{
		"pgstore": openPgstore, "sqlstore-postgres": openPostgres, "sqlstore-mysql": openMySQL, "sqlstore-sqlite": openSQLite,
	}
	sharesTableWith := map[string]string{"pgstore": "sqlstore-postgres", "sqlstore-postgres": "pgstore"}
	for name := range open {
		t.Run(name, func(t *testing.T) {
			record := func(t *testing.T) tableDump { return open[name](t).record(t) }
			withFixture(t, name, record, func(t *testing.T, dump tableDump) {
				t.Run("as it is", func(t *testing.T) { open[name](t).load(t, dump).check(t, dump) })
				t.Run("after Migrate", func(t *testing.T) {
					d := open[name](t).load(t, dump)
					require.NoError(t, d.migrate(t.Context()))
					d.check(t, dump)
				})
				if other, ok := sharesTableWith[name]; ok {
					t.Run("by "+other, func(t *testing.T) { open[other](t).load(t, dump).check(t, dump) })
				}
			})
		})
	}
}

func (d database) record(t *testing.T) tableDump {
	dump := tableDump{WrittenAt: time.Now().UTC(), Schema: d.schema}
	require.NoError(t, d.migrate(t.Context()))
	writeStore(t, d.store)
	writeResponses(t, d.inTx, "in-tx")
	require.True(t, d.first(handledMessage))

	rows, err := d.db.Query("SELECT " + d.literals + " FROM idem_claims ORDER BY id")
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var row string
		require.NoError(t, rows.Scan(&row))
		dump.Rows = append(dump.Rows, row)
	}
	require.NoError(t, rows.Err())
	return dump
}

func (d database) load(t *testing.T, dump tableDump) database {
	_, err := d.db.Exec(dump.Schema)
	require.NoError(t, err)
	for _, row := range dump.Rows {
		_, err := d.db.Exec("INSERT INTO idem_claims VALUES (" + row + ")")
		require.NoError(t, err)
	}
	return d
}

func (d database) check(t *testing.T, dump tableDump) {
	checkStore(t, d.store, dump.WrittenAt)
	checkResponses(t, d.inTx, "in-tx")
	writeResponses(t, d.inTx, "new-endpoint")
	require.False(t, d.first(handledMessage))
	require.True(t, d.first(newMessage))
}
