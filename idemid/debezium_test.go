package idemid_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemid"
)

// debeziumChange identifies a change by its position in the database's log, its table and its row.
func debeziumChange(m idemid.Message) (string, error) {
	position, err := idemid.First(idemid.JSON("iodebeziumlsn"), idemid.JSON("iodebeziumpos"))(m)
	if position == "" {
		return "", err
	}
	var event map[string]json.RawMessage
	if err := json.Unmarshal(m.Body, &event); err != nil {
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

func TestTheManualsFuncForDebezium(t *testing.T) {
	for _, position := range []string{`"iodebeziumlsn":"%d"`, `"iodebeziumfile":"bin.000003","iodebeziumpos":"%d"`} {
		// Without schemas, the data is the payload. With them, an ALTER TABLE precedes the resend.
		for _, data := range []string{`{"after":{"id":ROW}}`, `{"schema":{"version":RESEND},"payload":{"after":{"id":ROW}}}`} {
			ids := map[string]int{}
			for i := range 400 { // two statements write the same 100 rows, and all is sent again
				statement, row, resend := i/100%2, i%100, i/200
				data := strings.NewReplacer("ROW", strconv.Itoa(row), "RESEND", strconv.Itoa(resend)).Replace(data)
				id, err := idemid.Required(debeziumChange)(message(fmt.Sprintf(`{"specversion":"1.0","source":"/debezium/db/shop",`+position+
					`,"id":"name:shop;sequence:%d","iodebeziumtable":"orders","data":%s}`, statement, resend, data)))
				require.NoError(t, err)
				ids[id]++
			}
			require.Equal(t, 200, len(ids), data)
		}
	}
}

func TestTheManualsFuncForDebeziumLeavesATombstoneToTheDefault(t *testing.T) {
	id, err := debeziumChange(message(""))
	require.NoError(t, err)
	require.Empty(t, id)
}
