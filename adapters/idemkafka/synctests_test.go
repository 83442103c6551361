//go:build synctests

package idemkafka

// Only with this tag does franz-go have locks whose waits let simulated time pass.
func init() { simulated = true }
