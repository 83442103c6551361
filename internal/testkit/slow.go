package testkit

import (
	"runtime/debug"
	"slices"
	"strings"
)

// SlowTier reports whether the tests were built with the tag slow. As a constant in a file with that
// tag, it would make the tag compile every importer of this package again.
var SlowTier = hasBuildTag("slow")

func hasBuildTag(tag string) bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), tag)
	})
}
