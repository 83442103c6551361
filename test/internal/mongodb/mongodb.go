// Package mongodb gives this module's tests a MongoDB. A package that uses it calls mongotest.StopShared in
// its TestMain.
package mongodb

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
)

// Server returns the replica set of one node that the tests of a process share.
func Server(t testing.TB) *mongotest.Node { return mongotest.Shared(t, Send) }

// Database returns an empty database on [Server], with a client of its own.
func Database(t testing.TB) *mongo.Database {
	client, err := connect(Server(t).URL())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(context.Background()) })
	return client.Database(testkit.Name())
}

func connect(url string) (*mongo.Client, error) {
	return mongo.Connect(options.Client().ApplyURI(url).SetServerMonitoringMode(options.ServerMonitoringModePoll))
}

// Send is a mongotest.Command.
func Send(ctx context.Context, url, command string) (string, error) {
	var doc bson.D
	if err := bson.UnmarshalExtJSON([]byte(command), false, &doc); err != nil {
		return "", err
	}
	client, err := connect(url)
	if err != nil {
		return "", err
	}
	defer func() { _ = client.Disconnect(ctx) }()
	response, err := client.Database("admin").RunCommand(ctx, doc).Raw()
	if err != nil {
		return "", err
	}
	text, err := bson.MarshalExtJSON(response, false, false)
	return string(text), err
}
