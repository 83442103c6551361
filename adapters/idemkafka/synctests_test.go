//go:build synctests

package idemkafka

import (
	"testing"
	"testing/synctest"
	"time"
)

// Only with this tag does franz-go have locks whose waits let simulated time pass.
func init() {
	inBubble = func(t *testing.T, test func(*testing.T)) {
		synctest.Test(t, func(t *testing.T) {
			// Time stops when the test ends, but a solo client closes in the background.
			t.Cleanup(func() { time.Sleep(time.Minute) })
			test(t)
		})
	}
}
