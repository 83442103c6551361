package mongostore_test

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemoutbox"
)

// stored returns the fields of a collection's only document. Those that differ in each run have only their type.
func (a *app) stored(collection string) map[string]string {
	doc, err := a.db.Collection(collection).FindOne(a.t.Context(), bson.M{}).Raw()
	require.NoError(a.t, err)
	elements, err := doc.Elements()
	require.NoError(a.t, err)
	fields := make(map[string]string)
	for _, e := range elements {
		switch v := e.Value(); {
		case v.Type == bson.TypeObjectID, v.Type == bson.TypeTimestamp, v.Type == bson.TypeDateTime:
			fields[e.Key()] = v.Type.String()
		case v.Type == bson.TypeBinary:
			_, data := v.Binary()
			fields[e.Key()] = fmt.Sprint(len(data), " bytes")
		default:
			fields[e.Key()] = v.String()
		}
	}
	return fields
}

// The client's settings would change bytes and numbers, and lose acked work in a failover.
func TestTheStoredFormat(t *testing.T) {
	t.Parallel()
	registry := bson.NewRegistry()
	registry.RegisterTypeEncoder(reflect.TypeFor[[]byte](), bson.ValueEncoderFunc(func(_ bson.EncodeContext, w bson.ValueWriter, _ reflect.Value) error { return w.WriteString("bytes") }))
	plain := newApp(t)
	a := plain.replica(plain.node.URL()+"&w=1&readConcernLevel=local", options.Client().SetRegistry(registry).SetBSONOptions(&options.BSONOptions{IntMinSize: true}))
	_, err := a.InTx().Run(t.Context(), claimOf("k"), long, func(ctx context.Context) ([]byte, error) {
		return []byte("paid"), a.outbox.Enqueue(ctx, idemoutbox.Message{ID: "$id", Topic: "$topic", Key: "$key", Headers: map[string]string{"$a.b": "$c"}})
	})
	require.NoError(t, err)
	rec := a.fetch(everything)[0]
	a.failEvent(idemoutbox.Failure{Seq: rec.Seq, Attempts: 1, Error: "$error", Park: true})

	assert.Equal(t, map[string]string{
		"_id": "32 bytes", "token": "16 bytes", "fingerprint": "32 bytes", "result": "4 bytes", "done": "true", "expires_at": "UTC datetime",
	}, plain.stored("idem_claims"))
	assert.Equal(t, map[string]string{
		"_id": "objectID", "outbox": `"events"`, "seq": "timestamp", "created_at": "UTC datetime", "id": `"$id"`, "topic": `"$topic"`, "key": `"$key"`,
		"headers": `[{"name": "$a.b","value": "$c"}]`, "body": "0 bytes", "size": `{"$numberLong":"19"}`, "lane": `{"$numberLong":"8810517602606270973"}`,
		"state": `"parked"`, "attempts": `{"$numberInt":"1"}`, "last_error": `"$error"`, "retry_at": "UTC datetime",
	}, plain.stored("idem_outbox"))
	assert.Equal(t, map[string]string{"_id": `"events"`, "token": `"$relay"`, "expires_at": "UTC datetime"}, plain.stored("idem_outbox_leases"))
	assert.WithinDuration(t, time.Now(), time.Unix(rec.Seq>>31, 0), long)

	for _, command := range a.commands.Items() {
		assert.NotRegexp(t, `"w": \{|"level": "local"`, command)
		if strings.HasPrefix(command, "aggregate") {
			assert.Contains(t, command, `"level": "snapshot"`)
		}
	}
}

func TestTheIndexes(t *testing.T) {
	t.Parallel()
	a := newApp(t).migrated()
	var got []string
	for _, collection := range []string{"idem_claims", "idem_outbox"} {
		indexes, err := a.db.Collection(collection).Indexes().ListSpecifications(t.Context())
		require.NoError(t, err)
		for _, index := range indexes[1:] {
			got = append(got, fmt.Sprint(index.Name, " ", index.Unique != nil, index.ExpireAfterSeconds != nil && *index.ExpireAfterSeconds == 0))
		}
	}
	assert.Equal(t, []string{
		"expires_at_1 false true", "outbox_1_lane_1_seq_1_state_1_size_1 false false", "outbox_1_seq_1 true false", "outbox_1_state_1_seq_1 false false",
	}, got)
}
