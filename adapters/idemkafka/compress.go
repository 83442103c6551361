package idemkafka

import (
	"bytes"
	"compress/gzip"
	"slices"
	"sync/atomic"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The codecs that a solo client tries in turn. With the last two, a record that fitted its topic
// only in compressed form fits again, whichever codec its producer had. More clients read gzip.
const (
	usualCodec int32 = iota
	gzipCodec
	zstdCodec
)

// compressor is a [kgo.Compressor] whose codec can be changed between records.
type compressor struct {
	usual kgo.Compressor // the program's; nil for no compression
	codec atomic.Int32
}

func (c *compressor) Compress(dst *bytes.Buffer, src []byte, flags ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	switch codec := c.codec.Load(); {
	case codec == gzipCodec:
		return compressGzip(dst, src)
	case codec == zstdCodec && !slices.Contains(flags, kgo.CompressDisableZstd):
		return compressZstd(src)
	case c.usual != nil:
		return c.usual.Compress(dst, src, flags...)
	}
	return src, kgo.CodecNone
}

func compressGzip(dst *bytes.Buffer, src []byte) ([]byte, kgo.CompressionCodecType) {
	w, _ := gzip.NewWriterLevel(dst, gzip.BestCompression) // the level is valid
	if _, err := w.Write(src); err != nil || w.Close() != nil {
		return src, kgo.CodecNone
	}
	return dst.Bytes(), kgo.CodecGzip
}

// compressZstd doesn't use the client's zstd, which has a smaller window than other producers use.
func compressZstd(src []byte) ([]byte, kgo.CompressionCodecType) {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedBetterCompression), zstd.WithEncoderConcurrency(1),
		zstd.WithLowerEncoderMem(true), zstd.WithAllLitEntropyCompression(true))
	if err != nil {
		return src, kgo.CodecNone
	}
	return w.EncodeAll(src, nil), kgo.CodecZstd
}
