package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemid"
)

// debeziumEvents returns change events of the connectors for PostgreSQL, MySQL and MariaDB, with each shape of data.
func debeziumEvents() (events []string) {
	const (
		postgres = `"id":"name:shop;lsn:25090824;txId:826","source":"/debezium/postgresql/shop","iodebeziumconnector":"postgresql",` +
			`"iodebeziumschema":"public","iodebeziumlsn":"25090824"`
		mysql = `"id":"name:shop;file:bin.000003;pos:154","source":"/debezium/mysql/shop","iodebeziumconnector":"mysql",` +
			`"iodebeziumfile":"bin.000003","iodebeziumpos":"154","iodebeziumrow":"2"`
		rows = `{"before":{"id":1,"note":null},"after":{"note":"ż <\u0026>","id":1}}`
	)
	for _, connector := range []string{postgres, mysql, strings.ReplaceAll(mysql, "mysql", "mariadb")} {
		for _, data := range []string{
			rows,
			`{"schema":{"type":"struct"},"payload":` + rows + `}`,
			`{ "after" : { "id" : 1.0 } }`,
			`{"after":{"id":1},"source":{"ts_ms":1},"op":"u","ts_ms":2,"ts_us":2000,"ts_ns":2000000}`,
			`{"schema":{},"payload":{"op":"c","source":{ "pos":154 },"before":null,"ż\n":"ż","ts_ms":2}}`,
			`null`,
		} {
			events = append(events, fmt.Sprintf(`{"specversion":"1.0",%s,"iodebeziumop":"u","iodebeziumdb":"shop","iodebeziumtable":"orders","data":%s}`,
				connector, data))
		}
	}
	return append(events, `{"iodebeziumlsn":"77"}`, `{"iodebeziumconnector":"mariadb","iodebeziumpos":"154"}`)
}

func TestDebeziumChangeIDs(t *testing.T) {
	type change struct{ Event, ID string }
	idOf := func(t *testing.T, event string) string {
		id, err := idemid.Required(idemid.DebeziumChange)(idemid.Message{Body: []byte(event)})
		require.NoError(t, err)
		return id
	}
	withFixture(t, "debezium", func(t *testing.T) (changes []change) {
		for _, event := range debeziumEvents() {
			changes = append(changes, change{event, idOf(t, event)})
		}
		return changes
	}, func(t *testing.T, changes []change) {
		for _, c := range changes {
			require.Equal(t, c.ID, idOf(t, c.Event), c.Event)
		}
	})
}
