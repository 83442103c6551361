//go:build slow

package sqlstore_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
)

// A table that was idle gets a million rows, at the default IDEM_SOAK, half of them behind a
// parked message. With a plan that reads the backlog for each key, this would take hours.
func TestSoakOutboxBacklog(t *testing.T) {
	length, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	const keys = 1000
	perKey := max(int(500*length/(10*time.Minute)), 1)

	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		db.SetMaxOpenConns(2) // so that the relay meets the plans of the idle table
		outbox := migratedOutbox(t, db, d.dialect)
		for range 20 {
			_, err := outbox.Fetch(t.Context(), idemoutbox.Scan{Limit: keys, MaxBytes: 1})
			require.NoError(t, err)
		}
		for number := range perKey {
			msgs := slices.Repeat([]idemoutbox.Message{{Topic: "refused", Key: "parked"}}, keys)
			for key := range keys {
				msgs = append(msgs, idemoutbox.Message{Topic: "t", Key: fmt.Sprint(key), Body: fmt.Append(nil, number)})
			}
			commitMessages(t, db, outbox, msgs...)
		}

		broker := &countingBroker{t: t, next: map[string]int{}, missing: keys * perKey, complete: make(chan struct{})}
		start := time.Now()
		startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: broker})
		select {
		case <-broker.complete:
		case <-time.After(length + 2*time.Minute):
			t.Fatal("the backlog was not drained")
		}
		t.Logf("%d rows, %.0f messages a second", 2*keys*perKey, float64(keys*perKey)/time.Since(start).Seconds())
		awaitBacklog(t, outbox, int64(keys*perKey), 1)
	})
}

// countingBroker expects the bodies of each key to count from 0.
type countingBroker struct {
	t        *testing.T
	mu       sync.Mutex
	next     map[string]int
	missing  int
	complete chan struct{}
}

func (b *countingBroker) Publish(_ context.Context, msgs []idemoutbox.Message) []error {
	b.mu.Lock()
	defer b.mu.Unlock()
	errs := make([]error, len(msgs))
	for i, m := range msgs {
		if m.Topic == "refused" {
			errs[i] = idemoutbox.Permanent(errors.New("no such topic"))
			continue
		}
		if want := fmt.Sprint(b.next[m.Key]); string(m.Body) != want {
			b.t.Errorf("key %s: message %s arrived in place of %s", m.Key, m.Body, want)
		}
		b.next[m.Key]++
		if b.missing--; b.missing == 0 {
			close(b.complete)
		}
	}
	return errs
}
