//go:build slow

package testkit

import "testing"

func TestTheTagSlowTurnsTheSlowTierOn(t *testing.T) {
	if !SlowTier {
		t.Fatal("the build's information lacks the tag, so each test that calls Slow is skipped")
	}
}
