//go:build !gc || purego || !(amd64 || arm64)

package idset

import "unsafe"

func prefetch(_, _, _, _ unsafe.Pointer) {}

func prefetchForWrite(_, _, _ unsafe.Pointer) {}
