//go:build gc && !purego

#include "textflag.h"

// func prefetch(p, q, r, s unsafe.Pointer)
TEXT ·prefetch(SB), NOSPLIT, $0-32
	MOVD p+0(FP), R0
	PRFM (R0), PLDL1KEEP
	MOVD q+8(FP), R0
	PRFM (R0), PLDL1KEEP
	MOVD r+16(FP), R0
	PRFM (R0), PLDL1KEEP
	MOVD s+24(FP), R0
	PRFM (R0), PLDL1KEEP
	RET

// func prefetchForWrite(p, q, r unsafe.Pointer)
TEXT ·prefetchForWrite(SB), NOSPLIT, $0-24
	MOVD p+0(FP), R0
	PRFM (R0), PSTL1KEEP
	MOVD q+8(FP), R0
	PRFM (R0), PSTL1KEEP
	MOVD r+16(FP), R0
	PRFM (R0), PSTL1KEEP
	RET
