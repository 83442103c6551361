package idemid

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// DebeziumChange identifies a change event of Debezium's CloudEvents converter by its position in the
// database's log, its table and its row. The converter's own id has only the position, which the rows
// of a snapshot or of one statement can share. DebeziumChange reads the structured mode in JSON, and
// is for PostgreSQL, MySQL and MariaDB tables with a primary key.
//
// A change that is sent again keeps its id. A snapshot that starts over has a new position, so its
// rows are handled again. Tombstones and the rows of an incremental snapshot have no position, and
// get the adapter's default id. MySQL's binlog_transaction_compression gives a whole transaction one
// position, so if that transaction makes the same change twice, the second change is lost.
//
// Changes that are sent again after a failover of MySQL or MariaDB run again, since each server has
// its own positions. So do those whose JSON is reformatted on the way, since the row counts as it is written.
// The data of the connector for MariaDB has Debezium's version, so there an upgrade of Debezium does the same.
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
	if connector, _ := event.text("iodebeziumconnector"); connector == "mariadb" {
		row = withoutSendingTime(row)
	}
	// Since Go 1.27, fmt prints a missing json.RawMessage as null, so it gets plain bytes.
	change := fmt.Appendf(nil, "%s,%s", []byte(event["source"]), []byte(row))
	for _, name := range []string{"file", "row", "db", "schema", "table", "op"} {
		change = fmt.Appendf(change, ",%s", []byte(event["iodebezium"+name]))
	}
	return fmt.Sprintf("%s-%x", position, sha256.Sum256(change)), nil
}

// withoutSendingTime is for the connector for MariaDB, whose data is Debezium's whole envelope. Other
// data stays as it is, since its fields may be a row's columns.
func withoutSendingTime(data []byte) []byte {
	envelope, err := parseObject(data)
	if err != nil || !envelope.has("source", "op") {
		return data
	}
	var rest []byte
	for _, name := range slices.Sorted(maps.Keys(envelope)) {
		if name != "ts_ms" && name != "ts_us" && name != "ts_ns" {
			rest = fmt.Appendf(rest, "%q:%s,", name, []byte(envelope[name]))
		}
	}
	return rest
}
