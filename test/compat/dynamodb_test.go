package compat

import (
	"bytes"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/dynamostore"
	"github.com/idem-go/idem/internal/mototest"
	"github.com/idem-go/idem/internal/testkit"
)

// itemsDump is a table of DynamoDB as a release filled it.
type itemsDump struct {
	WrittenAt time.Time
	Items     []map[string]attribute
}

// attribute is a value of DynamoDB. To keep the fixture small, a binary one is B, repeated so many Times.
type attribute struct {
	S, N  string `json:",omitempty"`
	BOOL  *bool  `json:",omitempty"`
	B     []byte `json:",omitempty"`
	Times int    `json:",omitempty"`
}

// The result of largeClaim takes two further items.
var (
	largeClaim  = idemstore.Claim{ID: idemstore.NewID("large"), Token: idemstore.Token{0xab, 15: 1}}
	largeResult = append(bytes.Repeat([]byte("a"), 256<<10), "the rest"...)
)

func TestDynamoDB(t *testing.T) {
	t.Parallel()
	endpoint := mototest.Start(t).Endpoint(t, nil)
	client := dynamodb.New(dynamodb.Options{Region: "eu-central-1", BaseEndpoint: &endpoint, Credentials: madeUpCredentials})
	withFixture(t, "dynamostore", func(t *testing.T) itemsDump {
		table := loadItems(t, client, itemsDump{})
		store := dynamostore.New(client, table)
		writeStore(t, store)
		writeKeptFingerprint(t, store)
		writeResponses(t, store.InTx(), "in-tx")
		writeInboxFingerprints(t, store.InTx())
		callOnce(t, store.InTx(), true)
		require.NoError(t, store.Complete(t.Context(), largeClaim, largeResult, keep))
		return dumpItems(t, client, table)
	}, func(t *testing.T, dump itemsDump) {
		store := dynamostore.New(client, loadItems(t, client, dump))
		checkStore(t, store, dump.WrittenAt)
		checkKeptFingerprint(t, store)
		checkResponses(t, store.InTx(), "in-tx")
		checkInboxFingerprints(t, store.InTx())
		callOnce(t, store.InTx(), false)
		large, _, err := store.Lookup(t.Context(), largeClaim.ID)
		require.NoError(t, err)
		require.True(t, bytes.Equal(largeResult, large.Result), "the large result has changed")

		// No code reads the attribute that a table's TTL names, so compare what today's code writes.
		table := loadItems(t, client, itemsDump{})
		require.NoError(t, dynamostore.New(client, table).Complete(t.Context(), largeClaim, largeResult, keep))
		for _, item := range dumpItems(t, client, table).Items {
			i := slices.IndexFunc(dump.Items, func(released map[string]attribute) bool { return released["id"].S == item["id"].S })
			require.NotEqual(t, -1, i, "the release has no item %s", item["id"].S)
			require.Subset(t, slices.Collect(maps.Keys(item)), slices.Collect(maps.Keys(dump.Items[i])))
		}
	})
}

func dumpItems(t *testing.T, client *dynamodb.Client, table string) itemsDump {
	out, err := client.Scan(t.Context(), &dynamodb.ScanInput{TableName: &table})
	require.NoError(t, err)
	require.Empty(t, out.LastEvaluatedKey, "the table has a second page")
	dump := itemsDump{WrittenAt: time.Now().UTC()}
	for _, item := range out.Items {
		attributes := make(map[string]attribute)
		for name, value := range item {
			attributes[name] = attributeOf(t, value)
		}
		dump.Items = append(dump.Items, attributes)
	}
	return dump
}

// loadItems returns the name of a new table.
func loadItems(t *testing.T, client *dynamodb.Client, dump itemsDump) string {
	table := testkit.Name()
	_, err := client.CreateTable(t.Context(), &dynamodb.CreateTableInput{
		TableName: &table, BillingMode: types.BillingModePayPerRequest,
		KeySchema:            []types.KeySchemaElement{{AttributeName: aws.String("id"), KeyType: types.KeyTypeHash}},
		AttributeDefinitions: []types.AttributeDefinition{{AttributeName: aws.String("id"), AttributeType: types.ScalarAttributeTypeS}},
	})
	require.NoError(t, err)
	for _, attributes := range dump.Items {
		item := make(map[string]types.AttributeValue)
		for name, a := range attributes {
			item[name] = a.value()
		}
		_, err := client.PutItem(t.Context(), &dynamodb.PutItemInput{TableName: &table, Item: item})
		require.NoError(t, err)
	}
	return table
}

func attributeOf(t *testing.T, value types.AttributeValue) attribute {
	switch v := value.(type) {
	case *types.AttributeValueMemberS:
		return attribute{S: v.Value}
	case *types.AttributeValueMemberN:
		return attribute{N: v.Value}
	case *types.AttributeValueMemberBOOL:
		return attribute{BOOL: &v.Value}
	case *types.AttributeValueMemberB:
		if n := len(v.Value); n > 0 && bytes.Count(v.Value, v.Value[:1]) == n {
			return attribute{B: v.Value[:1], Times: n}
		}
		return attribute{B: v.Value, Times: 1}
	}
	t.Fatalf("a fixture can't hold a %T", value)
	return attribute{}
}

func (a attribute) value() types.AttributeValue {
	switch {
	case a.Times > 0:
		return &types.AttributeValueMemberB{Value: bytes.Repeat(a.B, a.Times)}
	case a.BOOL != nil:
		return &types.AttributeValueMemberBOOL{Value: *a.BOOL}
	case a.N != "":
		return &types.AttributeValueMemberN{Value: a.N}
	}
	return &types.AttributeValueMemberS{Value: a.S}
}
