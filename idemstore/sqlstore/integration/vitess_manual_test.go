package sqlstore_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// Order is a delivery with its decoded body.
type Order struct {
	idem.Delivery
	Account int64
}

// manualBlocks returns the code blocks of one language in a page of docs.
func manualBlocks(t *testing.T, page, language string) (blocks []string) {
	text, err := os.ReadFile("../../../docs/" + page)
	require.NoError(t, err)
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllSubmatch(text, -1) {
		blocks = append(blocks, string(match[1]))
	}
	require.NotEmpty(t, blocks)
	return blocks
}

func TestVitessAsTheManualShowsIt(t *testing.T) {
	k := openKeyspace(t, "two")
	page, err := os.ReadFile("../../../docs/vitess.md")
	require.NoError(t, err)
	served, err := os.ReadFile("../../../internal/testkit/testdata/vschema.json")
	require.NoError(t, err)
	var vschemas [2]struct {
		Sharded          bool
		Vindexes, Tables map[string]json.RawMessage
	}
	require.NoError(t, json.Unmarshal([]byte(manualBlocks(t, "vitess.md", "json")[0]), &vschemas[0]))
	require.NoError(t, json.Unmarshal(served, &vschemas[1]))
	delete(vschemas[1].Tables, "entries")
	assert.Equal(t, vschemas[1], vschemas[0])

	sequence := strings.Split(strings.TrimSpace(manualBlocks(t, "vitess.md", "sql")[0]), "\n")
	require.NoError(t, execScript(t.Context(), openDSN(t, testkit.VitessDSN(t, "one")), append([]string{"DROP TABLE idem_outbox_seq"}, sequence...)...))

	dsn := regexp.MustCompile(`app@tcp\(vtgate:3306\)/shop(\S+)`).FindSubmatch(page)
	db := openDSN(t, "app@tcp("+os.Getenv("IDEM_VITESS_ADDRESS")+")/two"+string(dsn[1]))
	bill := func(ctx context.Context, d *Order) error { return credit(ctx, sqlstore.DB(ctx, db), 3*int(d.Account)) }
	var receiver idem.Receiver[*Order]

	store := sqlstore.New(db, sqlstore.Vitess)
	inbox := idemstore.Inbox(store.InSQLTx(&sql.TxOptions{Isolation: sql.LevelReadCommitted}), "billing", bill)
	receiver.Handle = func(ctx context.Context, d *Order) error {
		return inbox(sqlstore.OnShard(ctx, strconv.FormatInt(d.Account, 10)), d)
	}

	for n := range 2 * accounts {
		d := &Order{idemtest.NewDelivery(strconv.Itoa(n%accounts), 0), int64(n % accounts)}
		require.NoError(t, receiver.Receive(t.Context(), d))
		require.Equal(t, idem.Ack, d.Settled())
	}
	checkBooks(t, k.db, accounts)
}
