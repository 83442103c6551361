//go:build gc && !purego

#include "textflag.h"

// PREFETCHW (AX) loads a cache line in order to write to it. Go's assembler has no name for it.
#define PREFETCHW_AX BYTE $0x0F; BYTE $0x0D; BYTE $0x08

// func prefetch(p, q, r unsafe.Pointer)
TEXT ·prefetch(SB), NOSPLIT, $0-24
	MOVQ p+0(FP), AX
	PREFETCHW_AX
	MOVQ q+8(FP), AX
	PREFETCHW_AX
	MOVQ r+16(FP), AX
	PREFETCHW_AX
	RET
