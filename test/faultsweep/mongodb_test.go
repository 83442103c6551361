package faultsweep

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/test/internal/mongodb"
)

func openMongoDB(t *testing.T) *backend {
	ctx, server, db := t.Context(), mongodb.Server(t), mongodb.Database(t)
	store := mongostore.New(db, mongostore.WithLogger(quiet))
	require.NoError(t, errors.Join(store.Migrate(ctx), mongostore.NewOutbox(db, "any").Migrate(ctx), db.CreateCollection(ctx, "payments")))
	// A transaction that is left open keeps its claim for this long, so its case fails.
	lifetime := bson.D{{Key: "setParameter", Value: 1}, {Key: "transactionLifetimeLimitSeconds", Value: 3600}}
	require.NoError(t, db.Client().Database("admin").RunCommand(ctx, lifetime).Err())
	return &backend{
		addr:   server.Addr,
		offers: transactions,
		connect: func(t *testing.T, addr string, timeout time.Duration, _ idemstore.ClaimLayout) *client {
			dialer := &poolDialer{proxy: addr}
			conn, err := mongo.Connect(options.Client().ApplyURI(server.URL()).SetServerMonitoringMode(options.ServerMonitoringModePoll).
				SetDialer(dialer).SetPoolMonitor(&event.PoolMonitor{Event: dialer.observe}))
			require.NoError(t, err)
			return newMongoClient(conn.Database(db.Name()), timeout)
		},
		payments: func(ctx context.Context, id string) (int64, error) {
			return db.Collection("payments").CountDocuments(ctx, bson.M{"id": id})
		},
		commit: func(ctx context.Context, outbox string, msgs ...idemoutbox.Message) error {
			_, err := store.InTx().Run(ctx, idemstore.Claim{}, time.Minute, func(ctx context.Context) ([]byte, error) {
				return nil, mongostore.NewOutbox(db, outbox).Enqueue(ctx, msgs...)
			})
			return err
		},
		direct: func(outbox string) wholeOutbox { return mongostore.NewOutbox(db, outbox) },
	}
}

func newMongoClient(db *mongo.Database, timeout time.Duration) *client {
	store := mongostore.New(db, mongostore.WithCallTimeout(timeout), mongostore.WithLogger(quiet))
	return &client{
		store: store,
		close: func() {
			ctx, cancel := context.WithCancel(context.Background())
			cancel() // the proxy refuses by now
			_ = db.Client().Disconnect(ctx)
		},
		inTx: store.InTx(),
		insert: func(ctx context.Context, id string) error {
			_, err := db.Collection("payments").InsertOne(ctx, bson.M{"id": id})
			return err
		},
		enqueue: func(ctx context.Context, outbox string, m idemoutbox.Message) error {
			return mongostore.NewOutbox(db, outbox).Enqueue(ctx, m)
		},
		outbox: func(name string) idemoutbox.Store { return mongostore.NewOutbox(db, name) },
	}
}

// poolDialer leads only the pool's connections through the proxy, so that the driver's heartbeats don't count
// as round trips. The pool announces each connection just before it dials.
type poolDialer struct {
	proxy     string
	announced atomic.Int64
}

func (d *poolDialer) observe(e *event.PoolEvent) {
	if e.Type == event.ConnectionCreated {
		d.announced.Add(1)
	}
}

func (d *poolDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if d.announced.Add(-1) >= 0 {
		addr = d.proxy
	} else {
		d.announced.Add(1)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}
