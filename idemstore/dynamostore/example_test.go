package dynamostore_test

import (
	"context"
	"errors"
	"log"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/dynamostore"
)

// An endpoint spends one credit for each Idempotency-Key. The credit, the key and the response are
// committed in one transaction.
func Example() {
	var (
		client *dynamodb.Client           // from dynamodb.NewFromConfig
		user   func(*http.Request) string // from your authentication
	)
	handler, err := payments(context.Background(), client, user)
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /payments", handler)
}

func payments(ctx context.Context, client *dynamodb.Client, user func(*http.Request) string) (http.Handler, error) {
	store := dynamostore.New(client, "idem_claims", dynamostore.WithReruns(12))
	if err := store.Check(ctx); err != nil {
		return nil, err
	}
	endpoint, err := idemhttp.New(store.InTx(), "create-payment", idemhttp.Policy{Scope: user})
	if err != nil {
		return nil, err
	}
	return endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch err := spendCredit(r.Context(), client, user(r)); {
		case errors.Is(err, errNoCredit):
			http.Error(w, "no credit is left", http.StatusPaymentRequired)
		case err != nil:
			http.Error(w, "try again", http.StatusInternalServerError) // nothing is written
		default:
			w.WriteHeader(http.StatusCreated) // sent after the commit
		}
	})), nil
}

func spendCredit(ctx context.Context, client *dynamodb.Client, account string) error {
	table, key := aws.String("accounts"), map[string]types.AttributeValue{"id": &types.AttributeValueMemberS{Value: account}}
	out, err := client.GetItem(ctx, &dynamodb.GetItemInput{TableName: table, Key: key, ConsistentRead: aws.Bool(true)})
	if err != nil {
		return err
	}
	credits, ok := out.Item["credits"].(*types.AttributeValueMemberN)
	if !ok || credits.Value == "0" {
		return errNoCredit
	}
	return dynamostore.Write(ctx, types.TransactWriteItem{Update: &types.Update{
		TableName: table, Key: key,
		UpdateExpression:          aws.String("SET credits = credits - :one"),
		ConditionExpression:       aws.String("credits = :read"), // if it fails, the handler runs again
		ExpressionAttributeValues: map[string]types.AttributeValue{":read": credits, ":one": &types.AttributeValueMemberN{Value: "1"}},
	}})
}

var errNoCredit = errors.New("the account has no credit")
