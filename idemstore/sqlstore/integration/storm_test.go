//go:build slow

package sqlstore_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
)

// TestSoak has impatient callers pay through two replicas while the server ends their
// sessions. Each payment must be made once, and none may be missing.
func TestSoak(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "1m"))
	require.NoError(t, err)
	for name, victims := range map[string]string{
		"PostgreSQL": "SELECT pid FROM pg_stat_activity WHERE application_name = current_schema() AND pid <> pg_backend_pid()",
		"MariaDB":    "SELECT id FROM " + processList + " WHERE db = DATABASE() AND id <> CONNECTION_ID()",
	} {
		for _, d := range databases {
			if d.name == name {
				t.Run(name, func(t *testing.T) { t.Parallel(); storm(t, newApp(t, d), victims, lasts) })
			}
		}
	}
}

func storm(t *testing.T, a *app, victims string, lasts time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), lasts)
	defer cancel()
	a.db.SetMaxOpenConns(20)
	replicas := []*app{a, a.replica()}
	var keys, runs, told atomic.Int64
	var callers sync.WaitGroup
	for n := range 16 {
		callers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				key := fmt.Sprint(n/2, "-", i) // two callers for each
				if n%2 == 0 {
					keys.Add(1)
				}
				for !insist(replicas[rand.N(2)], key, &runs) {
				}
				told.Add(1)
			}
		})
	}
	kills := 0
	for ctx.Err() == nil {
		time.Sleep(rand.N(200 * time.Millisecond))
		kills += a.kill(victims)
	}
	callers.Wait()
	a.db.SetMaxIdleConns(0) // some of them were killed
	var payments, different int
	require.NoError(t, a.db.QueryRowContext(t.Context(), "SELECT count(*), count(DISTINCT note) FROM payments").Scan(&payments, &different))
	t.Logf("%d runs, %d payments, %d callers told, %d sessions killed", runs.Load(), payments, told.Load(), kills)
	assert.Equal(t, payments, different, "payments made twice")
	assert.GreaterOrEqual(t, int64(payments), keys.Load())
	assert.Positive(t, kills)
}

// insist pays once, and reports whether it is known to be done. The caller may hang up early.
func insist(a *app, key string, runs *atomic.Int64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	if rand.N(4) == 0 {
		ctx, cancel = context.WithTimeout(context.Background(), rand.N(10*time.Millisecond))
	}
	defer cancel()
	_, err := a.Run(ctx, idemstore.Claim{ID: idemstore.NewID("soak", key)}, long, func(ctx context.Context) ([]byte, error) {
		runs.Add(1)
		return nil, a.sql(ctx, "INSERT INTO payments VALUES ('"+key+"')")
	})
	return err == nil
}

// kill ends some of the sessions.
func (a *app) kill(victims string) (n int) {
	rows, err := a.db.QueryContext(context.Background(), victims)
	if err != nil {
		return 0 // it was a victim itself
	}
	defer rows.Close()
	for rows.Next() {
		var id int64
		if rows.Scan(&id) != nil || rand.N(3) != 0 {
			continue
		}
		end := fmt.Sprint("KILL ", id)
		if nameOf(a.dialect) != "MySQL" {
			end = fmt.Sprintf("SELECT pg_terminate_backend(%d)", id)
		}
		if _, err := a.db.ExecContext(context.Background(), end); err == nil {
			n++
		}
	}
	return n
}
