package idemid_test

import (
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
