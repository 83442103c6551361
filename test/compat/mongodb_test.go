package compat

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/test/internal/mongodb"
)

func TestMain(m *testing.M) {
	defer mongotest.StopShared()
	m.Run()
}

// collectionsDump has collections of MongoDB as a release created and filled them.
type collectionsDump struct {
	WrittenAt   time.Time
	Collections map[string]collectionDump
}

// collectionDump is in canonical extended JSON, which keeps the types.
type collectionDump struct{ Indexes, Documents []json.RawMessage }

func TestMongoDBClaims(t *testing.T) {
	t.Parallel()
	withFixture(t, "mongostore", func(t *testing.T) collectionsDump {
		db := mongodb.Database(t)
		store := mongostore.New(db)
		require.NoError(t, store.Migrate(t.Context()))
		writeStore(t, store)
		writeKeptFingerprint(t, store)
		writeResponses(t, store.InTx(), "in-tx")
		writeInboxFingerprints(t, store.InTx())
		callOnce(t, store.InTx(), true)
		return dumpCollections(t, db, "idem_claims")
	}, func(t *testing.T, dump collectionsDump) {
		withAndWithoutMigrate(t, dump, func(t *testing.T, db *mongo.Database) {
			store := mongostore.New(db)
			checkStore(t, store, dump.WrittenAt)
			checkKeptFingerprint(t, store)
			checkResponses(t, store.InTx(), "in-tx")
			checkInboxFingerprints(t, store.InTx())
			callOnce(t, store.InTx(), false)
		})
	})
}

func TestMongoDBOutbox(t *testing.T) {
	t.Parallel()
	withFixture(t, "outbox-mongostore", func(t *testing.T) collectionsDump {
		db := mongodb.Database(t)
		mongoOutbox(t, db).writeOutbox(t, func(key string) int64 {
			var event struct{ Seq bson.Timestamp }
			require.NoError(t, db.Collection("idem_outbox").FindOne(t.Context(), bson.M{"id": key + "1"}).Decode(&event))
			return int64(event.Seq.T)<<31 | int64(event.Seq.I)
		})
		return dumpCollections(t, db, "idem_outbox", "idem_outbox_leases")
	}, func(t *testing.T, dump collectionsDump) {
		withAndWithoutMigrate(t, dump, func(t *testing.T, db *mongo.Database) {
			mongoOutbox(t, db).checkOutbox(t, dump.WrittenAt)
		})
	})
}

// mongoOutbox returns a database that has only an outbox.
func mongoOutbox(t *testing.T, db *mongo.Database) database {
	outbox := mongostore.NewOutbox(db, "billing")
	return database{outbox: outbox, enqueue: func(m idemoutbox.Message) {
		session, err := db.Client().StartSession()
		require.NoError(t, err)
		defer session.EndSession(t.Context())
		_, err = session.WithTransaction(t.Context(), func(ctx context.Context) (any, error) { return nil, outbox.Enqueue(ctx, m) })
		require.NoError(t, err)
	}}
}

func withAndWithoutMigrate(t *testing.T, dump collectionsDump, check func(*testing.T, *mongo.Database)) {
	t.Run("as it is", func(t *testing.T) { check(t, loadCollections(t, dump)) })
	t.Run("after Migrate", func(t *testing.T) {
		db := loadCollections(t, dump)
		require.NoError(t, mongostore.New(db).Migrate(t.Context()))
		require.NoError(t, mongoOutbox(t, db).outbox.Migrate(t.Context()))
		check(t, db)
	})
}

func dumpCollections(t *testing.T, db *mongo.Database, names ...string) collectionsDump {
	all := func(cursor *mongo.Cursor, err error) (texts []json.RawMessage) {
		require.NoError(t, err)
		for cursor.Next(t.Context()) {
			text, err := bson.MarshalExtJSON(cursor.Current, true, false)
			require.NoError(t, err)
			texts = append(texts, text)
		}
		require.NoError(t, cursor.Err())
		return texts
	}
	dump := collectionsDump{WrittenAt: time.Now().UTC(), Collections: make(map[string]collectionDump)}
	for _, name := range names {
		c := db.Collection(name)
		dump.Collections[name] = collectionDump{Indexes: all(c.Indexes().List(t.Context())), Documents: all(c.Find(t.Context(), bson.D{}))}
	}
	return dump
}

func loadCollections(t *testing.T, dump collectionsDump) *mongo.Database {
	db := mongodb.Database(t)
	for name, c := range dump.Collections {
		create := bson.D{{Key: "createIndexes", Value: name}, {Key: "indexes", Value: parseDocuments(t, c.Indexes)}}
		require.NoError(t, db.RunCommand(t.Context(), create).Err())
		_, err := db.Collection(name).InsertMany(t.Context(), parseDocuments(t, c.Documents))
		require.NoError(t, err)
	}
	return db
}

// parseDocuments moves each event's seq back by 20 years. The server's clock numbers new events, and
// may be behind the clock of the machine that recorded the fixture.
func parseDocuments(t *testing.T, texts []json.RawMessage) []bson.D {
	docs := make([]bson.D, len(texts))
	for i, text := range texts {
		require.NoError(t, bson.UnmarshalExtJSON(text, true, &docs[i]))
		for j, field := range docs[i] {
			if seq, ok := field.Value.(bson.Timestamp); ok {
				seq.T -= 20 * 365 * 24 * 60 * 60
				docs[i][j].Value = seq
			}
		}
	}
	return docs
}
