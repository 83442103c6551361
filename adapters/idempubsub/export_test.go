package idempubsub

import "time"

func init() { probeInterval, checkInterval = 100*time.Millisecond, 0 }
