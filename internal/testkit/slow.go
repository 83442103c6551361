//go:build slow

package testkit

// SlowTier reports whether the tests were built with the tag slow.
const SlowTier = true
