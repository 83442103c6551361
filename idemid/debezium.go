package idemid

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

// DebeziumChange identifies a change event of Debezium's CloudEvents converter by its position in the
// database's log, its table and its row. The converter's own id has only the position, which the rows
// of a snapshot or of one statement can share. DebeziumChange reads the structured mode in JSON, and
// is for PostgreSQL and MySQL tables with a primary key.
//
// A change that is sent again keeps its id. A snapshot that starts over has a new position, so its
// rows are handled again. Tombstones and the rows of an incremental snapshot have no position, and
// get the adapter's default id. MySQL's binlog_transaction_compression gives a whole transaction one
// position, so if that transaction makes the same change twice, the second change is lost.
func DebeziumChange(m Message) (string, error) {
	position, err := First(JSON("iodebeziumlsn"), JSON("iodebeziumpos"))(m)
	if position == "" {
		return "", err
	}
	event, err := parseObject(m.Body)
	if err != nil {
		return "", err
	}
	var data struct{ Schema, Payload json.RawMessage }
	row := event["data"]
	if json.Unmarshal(row, &data) == nil && data.Schema != nil && data.Payload != nil {
		row = data.Payload // the schema changes with ALTER TABLE
	}
	change := fmt.Appendf(nil, "%s,%s", event["source"], row)
	for _, name := range []string{"file", "row", "db", "schema", "table", "op"} {
		change = fmt.Appendf(change, ",%s", event["iodebezium"+name])
	}
	return fmt.Sprintf("%s-%x", position, sha256.Sum256(change)), nil
}
