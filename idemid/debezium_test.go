package idemid_test

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemid"
)

func TestDebeziumChangeTellsRowsApartAndKnowsAResend(t *testing.T) {
	for _, position := range []string{`"iodebeziumlsn":"%d"`, `"iodebeziumfile":"bin.000003","iodebeziumpos":"%d"`} {
		// Without schemas, the data is the payload. With them, an ALTER TABLE precedes the resend.
		for _, data := range []string{`{"after":{"id":ROW}}`, `{"schema":{"version":RESEND},"payload":{"after":{"id":ROW}}}`} {
			ids := map[string]int{}
			for i := range 400 { // two statements write the same 100 rows, and all is sent again
				statement, row, resend := i/100%2, i%100, i/200
				data := strings.NewReplacer("ROW", strconv.Itoa(row), "RESEND", strconv.Itoa(resend)).Replace(data)
				id, err := idemid.Required(idemid.DebeziumChange)(message(fmt.Sprintf(`{"specversion":"1.0","source":"/debezium/db/shop",`+position+
					`,"id":"name:shop;sequence:%d","iodebeziumtable":"orders","data":%s}`, statement, resend, data)))
				require.NoError(t, err)
				ids[id]++
			}
			require.Equal(t, 200, len(ids), data)
		}
	}
}

// mariaDBChange returns the id of an event with this data.
func mariaDBChange(data string) (string, error) {
	return idemid.DebeziumChange(message(`{"specversion":"1.0","id":"name:shop;file:bin.000003;pos:154","source":"/debezium/mariadb/shop",` +
		`"iodebeziumconnector":"mariadb","iodebeziumfile":"bin.000003","iodebeziumpos":"154","iodebeziumrow":"0",` +
		`"iodebeziumdb":"shop","iodebeziumtable":"orders","iodebeziumop":"c","data":` + data + `}`))
}

func envelope(after string, sent int64) string {
	return fmt.Sprintf(`{"before":null,"after":%s,"source":{"connector":"mariadb","ts_ms":1700000000000,"pos":154},`+
		`"transaction":null,"op":"c","ts_ms":%d,"ts_us":%[2]d001,"ts_ns":%[2]d001002}`, after, sent)
}

func TestDebeziumChangeKnowsAResendFromMariaDB(t *testing.T) {
	for _, data := range []string{`%s`, `{"schema":{"type":"struct"},"payload":%s}`} {
		ids := map[string]bool{}
		for i := range 40 { // 20 rows that differ only in a column named ts_ms are sent twice
			id, err := mariaDBChange(fmt.Sprintf(data, envelope(fmt.Sprintf(`{"ts_ms":%d}`, i%20), 1700000000500+int64(i))))
			require.NoError(t, err)
			ids[id] = true
		}
		require.Len(t, ids, 20, data)
	}
}

// Stores keep this id: never change it.
func TestDebeziumChangeOfMariaDBKeepsItsID(t *testing.T) {
	id, err := mariaDBChange(envelope(`{"id":1}`, 1700000000500))
	require.NoError(t, err)
	require.Equal(t, "154-fd3dbda12091f187b5c5ca57736f130fe1edbf3d5a6a6d380545c8478d7306e6", id)
}

func TestDebeziumChangeKeepsTheColumnsOfABareRowFromMariaDB(t *testing.T) {
	first, err := mariaDBChange(`{"sensor":1,"ts_ms":1}`)
	require.NoError(t, err)
	second, err := mariaDBChange(`{"sensor":1,"ts_ms":2}`)
	require.NoError(t, err)
	require.NotEqual(t, first, second)
}

func FuzzOnlyEqualRowsFromMariaDBShareAnID(f *testing.F) {
	f.Add(`{"id":1}`, `{"id":1}`, uint32(1), uint32(2))
	f.Add(`{"ts_ms":1}`, `{"ts_ms":2}`, uint32(1), uint32(1))
	f.Add(`9007199254740992`, `9007199254740993`, uint32(1), uint32(1))
	f.Add(`{"id":`, `null`, uint32(1), uint32(1))
	f.Fuzz(func(t *testing.T, a, b string, sentA, sentB uint32) {
		_, _ = mariaDBChange(a) // no data makes it panic
		idA, errA := mariaDBChange(envelope(a, int64(sentA)+1))
		idB, errB := mariaDBChange(envelope(b, int64(sentB)+1))
		if errA == nil && errB == nil && json.Valid([]byte(a)) && json.Valid([]byte(b)) {
			require.Equal(t, strings.TrimSpace(a) == strings.TrimSpace(b), idA == idB)
		}
	})
}

// Stores keep this id: never change it.
func TestDebeziumChangeHashesAMissingFieldAsEmpty(t *testing.T) {
	id, err := idemid.DebeziumChange(message(`{"iodebeziumlsn":"77"}`))
	require.NoError(t, err)
	require.Equal(t, "77-66f7462689733e7b529f9c5eefe41c07f9e831c50365f2182021697788451378", id)
}
