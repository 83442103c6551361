//go:build gc && !purego && (amd64 || arm64)

package idset

import "unsafe"

// prefetch asks the processor for the cache lines of four addresses. It waits for
// nothing, and any address will do.
//
//go:noescape
func prefetch(p, q, r, s unsafe.Pointer)

// prefetchForWrite also takes the lines from other cores. A reader would lose time by that.
//
//go:noescape
func prefetchForWrite(p, q, r unsafe.Pointer)
