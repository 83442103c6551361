//go:build go1.25

package idemoutbox

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWakeStoreWakesItsOwnTenant(t *testing.T) {
	for want, wake := range map[string]func(first Store){
		"a":    WakeStore,
		"abd":  func(first Store) { WakeStore(&sqlStore{Store: first, schema: "one"}) },
		"cd":   func(first Store) { WakeStore(&sqlStore{Store: first, schema: "two"}) },
		"abcd": func(first Store) { WakeStore(faultyStore{Store: first}) },
	} {
		simulate(t, func(t *testing.T, _ *harness) {
			var tenants []*harness
			var stores []Store
			for i, schema := range []string{"one", "one", "two", ""} {
				h := &harness{t: t}
				tenants, stores = append(tenants, h), append(stores, &sqlStore{Store: h, schema: schema})
				h.start(Relay{Store: stores[i]})
				h.enqueue("abcd"[i : i+1])
			}
			wake(stores[0])
			var woken string
			for _, h := range tenants {
				woken += h.after(0)
			}
			require.Equal(t, want, woken)
		})
	}
}
