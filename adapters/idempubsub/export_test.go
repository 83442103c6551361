package idempubsub

import "time"

func init() { probeInterval = 100 * time.Millisecond }
