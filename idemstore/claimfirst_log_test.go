//go:build go1.25

package idemstore_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestClaimFirstLogsWhatRunCannotReturn(t *testing.T) {
	storeIsBack := func(_ *testing.T, store *flaky) { store.on(nil) }
	for want, afterALease := range map[string]func(*testing.T, *flaky){
		"a claim can't be renewed":  storeIsBack,
		"stored without its result": storeIsBack,
		"a completion was given up": func(*testing.T, *flaky) {},
		"may have been done twice": func(t *testing.T, store *flaky) {
			runsNow(t, &idemstore.ClaimFirst{Store: &store.Memory}, claimOf("a"))
			store.on(nil)
		},
	} {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log testkit.Log
				store := new(flaky)
				store.down("Renew", "Complete")
				f := &idemstore.ClaimFirst{Store: store, Logger: log.Logger()}
				var key string
				_, err := f.Run(t.Context(), claimOf("a"), 5*time.Minute, func(ctx context.Context) ([]byte, error) {
					key = idemstore.IDFrom(ctx)
					return takes(20*time.Second, "receipt")(ctx)
				})
				require.NoError(t, err)
				time.Sleep(time.Minute)
				afterALease(t, store)
				require.NoError(t, f.Close(t.Context()))
				require.Len(t, log.Lines(want), 1)
				require.Regexp(t, want+".* key="+key, log.String())
			})
		})
	}
}
