package idemstore

import "github.com/idem-go/idem/internal/backoff"

// ForgetWarnings lets Once and Do warn again, for a test that is repeated.
func ForgetWarnings() {
	replayChecks.Clear()
	onceFingerprints = fingerprintLog{}
	doState.fingerprints = fingerprintLog{}
	onceUnitLogged.Store(false)
	doState.unitLogged.Store(false)
	doState.setUpLog = backoff.Throttle{}
}
