//go:build gc && !purego

#include "textflag.h"

// func prefetch(p, q, r, s unsafe.Pointer)
TEXT ·prefetch(SB), NOSPLIT, $0-32
	MOVQ p+0(FP), AX
	PREFETCHT0 (AX)
	MOVQ q+8(FP), AX
	PREFETCHT0 (AX)
	MOVQ r+16(FP), AX
	PREFETCHT0 (AX)
	MOVQ s+24(FP), AX
	PREFETCHT0 (AX)
	RET

// PREFETCHW (AX) loads a cache line in order to write to it. Go's assembler has no name for it.
#define PREFETCHW_AX BYTE $0x0F; BYTE $0x0D; BYTE $0x08

// func prefetchForWrite(p, q, r unsafe.Pointer)
TEXT ·prefetchForWrite(SB), NOSPLIT, $0-24
	MOVQ p+0(FP), AX
	PREFETCHW_AX
	MOVQ q+8(FP), AX
	PREFETCHW_AX
	MOVQ r+16(FP), AX
	PREFETCHW_AX
	RET
