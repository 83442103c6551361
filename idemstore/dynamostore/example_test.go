package dynamostore_test

import (
	"context"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/dynamostore"
)

func payments(ctx context.Context, client *dynamodb.Client, user func(*http.Request) string) (http.Handler, error) {
	store := dynamostore.New(client, "idem_claims")
	if err := store.Check(ctx); err != nil {
		return nil, err
	}
	endpoint, err := idemhttp.New(store.InTx(), "create-payment", idemhttp.Policy{Scope: user})
	if err != nil {
		return nil, err
	}
	return endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := dynamostore.Write(r.Context(), types.TransactWriteItem{Put: &types.Put{
			TableName: aws.String("payments"),
			Item:      map[string]types.AttributeValue{"id": &types.AttributeValueMemberS{Value: idemstore.IDFrom(r.Context())}},
		}})
		if err != nil {
			http.Error(w, "try again", http.StatusInternalServerError) // nothing is written
			return
		}
		w.WriteHeader(http.StatusCreated) // sent after the commit
	})), nil
}
