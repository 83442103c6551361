package pgstore

import (
	"context"
	"net"
	"strconv"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testproxy"
)

func TestInboxAndOnce(t *testing.T) {
	t.Parallel()
	storetest.EachLayout(t, testInboxAndOnce)
}

func testInboxAndOnce(t *testing.T, layout idemstore.ClaimLayout) {
	proxy := testproxy.New(t, pgtest.Addr())
	a := newApp(t, func(cfg *pgxpool.Config) {
		cfg.ConnConfig.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", proxy.Addr())
		}
	})
	store := New(a.pool, WithSchema(a.schema), WithWindow(inboxtest.Window), WithClaimLayout(layout))
	outbox := store.Outbox("billing")
	require.NoError(t, outbox.Migrate(t.Context()))
	inboxtest.Run(t, inboxtest.Database{
		Store:       store,
		Layout:      layout,
		Runner:      store.InTx(pgx.TxOptions{}),
		Outbox:      outbox,
		Enqueuer:    outbox.Enqueuer(a.pool),
		Rows:        a.payments,
		AfterCommit: AfterCommit,
		Proxy:       proxy,
		Insert: func(ctx context.Context) error {
			_, err := a.pay(ctx)
			return err
		},
		Hang: func(ctx context.Context) error {
			_, err := DB(ctx, a.pool).Exec(ctx, "SELECT pg_sleep(0.2)")
			return err
		},
		Fail: func(ctx context.Context) error {
			_, err := DB(ctx, a.pool).Exec(ctx, "SELECT 1 / 0")
			return err
		},
		First: func(consumer string, id idem.Identity) (first bool) {
			require.NoError(t, pgx.BeginFunc(t.Context(), a.pool, func(tx pgx.Tx) (err error) {
				first, err = store.First(t.Context(), tx, consumer, id)
				return err
			}))
			return first
		},
	})
}

// pgx returns the error of one statement of a pgx.Batch for others too, even for earlier ones.
func TestBatchErrorsOfAPgxBatchRejectOnlyThePoison(t *testing.T) {
	t.Parallel()
	for name, poison := range map[string]int64{"refused by the server": 0, "can't be encoded": 1 << 40} {
		t.Run(name, func(t *testing.T) {
			a := newApp(t)
			events := inboxtest.Database{Runner: a.Runner}.ReceiveBatch(t, func(ctx context.Context, batch []*inboxtest.Delivery) error {
				var statements pgx.Batch
				for _, d := range batch {
					divisor := int64(1)
					if d.Name == "poison" {
						divisor = poison
					}
					statements.Queue(a.sql("INSERT INTO %s.payments (note) VALUES (1 / $1::int4)"), divisor)
				}
				sent := DB(ctx, a.pool).SendBatch(ctx, &statements)
				defer sent.Close()
				results := make(idem.BatchErrors, len(batch))
				for i := range results {
					_, results[i] = sent.Exec()
				}
				return results
			}, "a", "poison", "b", "c")
			require.Equal(t, "handled, rejected, handled, handled", events)
			require.Equal(t, 3, a.payments())
		})
	}
}

func TestHotRowRejectsNoMessage(t *testing.T) {
	a := newApp(t)
	a.exec("INSERT INTO payments (note) VALUES ('')")
	handle := idemstore.Inbox(a.InTx(pgx.TxOptions{IsoLevel: pgx.RepeatableRead}), "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
		_, err := DB(ctx, a.pool).Exec(ctx, a.sql("UPDATE %s.payments SET note = note || 'x'"))
		return err
	})
	var workers sync.WaitGroup
	for i := range 40 {
		workers.Go(func() { inboxtest.Receive(handle, strconv.Itoa(i), nil) })
	}
	workers.Wait()
	require.Equal(t, 1, a.count("payments WHERE length(note) = 40"))
}
