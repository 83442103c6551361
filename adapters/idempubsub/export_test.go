package idempubsub

import "time"

func init() {
	probeInterval, stallInterval, checkInterval = 100*time.Millisecond, 100*time.Millisecond, 0
}
