package compat

import (
	"context"
	"encoding/hex"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemstore"
)

// mark is a claim of Quarantine. The time that it has left tells when its process last lived, so
// these tests use a store in memory on simulated time. How each store keeps such a claim is in records.
type mark struct {
	ID, Token, Fingerprint string
	Left                   time.Duration
}

// marksDump has the marks of a message at the moment of its first death, and of its third.
type marksDump struct{ OneDeath, ThreeDeaths []mark }

func TestQuarantine(t *testing.T) {
	withFixture(t, "quarantine", func(t *testing.T) marksDump {
		return marksDump{recordMarks(t, 1), recordMarks(t, 3)}
	}, func(t *testing.T, released marksDump) {
		checkMarks(t, released.OneDeath, nil)
		checkMarks(t, released.ThreeDeaths, idemstore.ErrQuarantined)
	})
}

// dyingStore is the store of a process that dies before it can remove a mark.
type dyingStore struct{ idemstore.Store }

func (dyingStore) Release(context.Context, idemstore.Claim) error { return nil }

func recordMarks(t *testing.T, deaths int) (marks []mark) {
	synctest.Test(t, func(t *testing.T) {
		store := idemstore.NewMemory()
		for range deaths {
			time.Sleep(time.Minute)
			ran, err := quarantine(t, dyingStore{store})
			require.NoError(t, err)
			require.True(t, ran)
		}
		for _, rec := range unfinished(t, store) {
			marks = append(marks, mark{hex.EncodeToString(rec.ID[:]), hex.EncodeToString(rec.Token[:]), hex.EncodeToString(rec.Fingerprint[:]), rec.Left})
		}
		require.Len(t, marks, deaths)
	})
	return marks
}

func checkMarks(t *testing.T, marks []mark, want error) {
	synctest.Test(t, func(t *testing.T) {
		store := idemstore.NewMemory()
		for _, m := range marks {
			claim := idemstore.Claim{
				ID: idemstore.ID(unhex(t, m.ID)), Token: idemstore.Token(unhex(t, m.Token)), Fingerprint: idemstore.Fingerprint(unhex(t, m.Fingerprint)),
			}
			require.True(t, claim.IsQuarantineMark())
			_, err := store.Claim(t.Context(), claim, m.Left)
			require.NoError(t, err)
		}
		ran, err := quarantine(t, store)
		require.ErrorIs(t, err, idemstore.ErrRunning, "the release's process may still live")
		require.False(t, ran)

		time.Sleep(time.Minute)
		ran, err = quarantine(t, store)
		require.ErrorIs(t, err, want)
		require.Equal(t, want == nil, ran)
		require.Empty(t, unfinished(t, store))
	})
}

// quarantine passes the same message to a new process each time.
func quarantine(t *testing.T, store idemstore.Store) (ran bool, err error) {
	handle := idemstore.Quarantine(store, "billing", func(context.Context, idem.Delivery) error {
		ran = true
		return nil
	}, idemstore.WithQuarantineLogger(slog.New(slog.DiscardHandler)))
	err = handle(t.Context(), idemkafka.NewDelivery(&kgo.Record{Topic: "orders", Offset: 17, Timestamp: time.UnixMilli(1234)}))
	return ran, err
}

func unfinished(t *testing.T, store idemstore.Inspector) []idemstore.Record {
	page, err := store.ListUnfinished(t.Context(), "", 10)
	require.NoError(t, err)
	return page.Claims
}

func unhex(t *testing.T, text string) []byte {
	data, err := hex.DecodeString(text)
	require.NoError(t, err)
	return data
}
