package idemstore

import "sync/atomic"

// contradicts reports whether f and other can be compared, and differ.
func (f Fingerprint) contradicts(other Fingerprint) bool {
	var none Fingerprint
	return f != none && other != none && f[0] == other[0] && f != other
}

// lacksVersion is true for one plain hash in 256. Such a hash compiles as a Fingerprint, but its
// first byte is no version.
func (f Fingerprint) lacksVersion() bool { return f[0] == 0 && f != Fingerprint{} }

const noVersionHint = "make fingerprints with NewFingerprint and a version of at least 1, not with a plain hash"

// fingerprintLog remembers which signs of a plain hash have been logged.
type fingerprintLog struct{ noVersion, otherVersion atomic.Bool }

// firstOtherVersion returns the attributes of a warning for the first duplicate whose fingerprint
// has another version than the stored one, and otherwise nil.
func (l *fingerprintLog) firstOtherVersion(stored, given Fingerprint) []any {
	if stored[0] == given[0] || stored[0] == 0 || given[0] == 0 || l.otherVersion.Swap(true) {
		return nil
	}
	return []any{"stored", stored[0], "given", given[0], "hint", "unless you have changed the version, make fingerprints with NewFingerprint"}
}
