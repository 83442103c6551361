package ownloop

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

var errTooEarly = errors.New("the order isn't due yet")

func TestAMessageThatIsPostponedInsideDoOrOnceRunsLater(t *testing.T) {
	const orders, delay = 10, time.Millisecond
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	require.NoError(t, store.Migrate(t.Context()))
	runner := store.InTx(pgx.TxOptions{})

	for name, claim := range map[string]func(ctx context.Context, id string, work func(context.Context) error) (bool, error){
		"Do": func(ctx context.Context, id string, work func(context.Context) error) (bool, error) {
			return idemstore.Do(ctx, runner, "billing", idem.ID(id), work)
		},
		"Once": func(ctx context.Context, id string, work func(context.Context) error) (bool, error) {
			return idemstore.Once(ctx, runner, idemstore.Claim{ID: idemstore.NewID(id)}, time.Hour,
				func(ctx context.Context) (bool, error) { return true, work(ctx) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			js, stream, consumer := newStream(t, orders)
			var ran testkit.List
			receiver := &idemnats.Receiver{MaxAttempts: 1} // which would reject the message if errTooEarly used an attempt
			receiver.Handle = func(ctx context.Context, d *idemnats.Delivery) error {
				id := string(d.Msg().Data())
				_, err := claim(ctx, id, func(ctx context.Context) error {
					if meta, _ := d.Msg().Metadata(); meta.NumDelivered == 1 {
						return errors.Join(errTooEarly, d.Postpone(ctx, delay))
					}
					ran.Add(id)
					return nil
				})
				if errors.Is(err, idemstore.ErrRunning) { // the short delay has ended before the rollback
					return idem.Transient(err)
				}
				return err
			}
			stop := testkit.Start(t, func(ctx context.Context) error {
				return idemnats.Run(ctx, js, stream, "billing", receiver, 2, idemnats.WithTerm())
			})
			testkit.Eventually(t, "all messages are settled", func() bool {
				info, err := consumer.Info(t.Context())
				return err == nil && info.NumPending == 0 && info.NumAckPending == 0
			})
			require.NoError(t, stop())
			assert.Len(t, ran.Items(), orders)
		})
	}
}

// newStream returns a stream with that many different messages, and its consumer "billing".
func newStream(t *testing.T, messages int) (js jetstream.JetStream, name string, consumer jetstream.Consumer) {
	conn, err := nats.Connect(testkit.NATS.URL(), nats.Timeout(testkit.Patience))
	testkit.NATS.Require(t, err)
	t.Cleanup(conn.Close)
	js, err = jetstream.New(conn, jetstream.WithDefaultTimeout(testkit.Patience))
	require.NoError(t, err)
	name = testkit.Name()
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, js.DeleteStream(context.Background(), name)) })
	for range messages {
		_, err := js.Publish(t.Context(), name, []byte(testkit.Name()))
		require.NoError(t, err)
	}
	consumer, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	require.NoError(t, err)
	return js, name, consumer
}
