package idemhttp

import (
	"bytes"
	"io"
	"iter"
	"net"
	"slices"
)

// chunks is a request's body. A single slice would either be copied as it grows, or be allocated
// for a Content-Length that the client never sends.
type chunks [][]byte

const minChunk, maxChunk = 512, 64 << 10

// readChunks reads all of r. It is never more than one chunk ahead of what has arrived.
func readChunks(r io.Reader) (body chunks, err error) {
	for size := minChunk; err == nil; size = min(2*size, maxChunk) {
		chunk, n := make([]byte, size), 0
		for n < size && err == nil { // io.ReadFull would hide a body that breaks off
			var more int
			more, err = r.Read(chunk[n:])
			n += more
		}
		if n > 0 { // a copy would write an empty chunk, and so send a response's status
			body = append(body, chunk[:n])
		}
	}
	if err != io.EOF { // a wrapped EOF means that the body is cut off
		return nil, err
	}
	return body, nil
}

func (c chunks) size() int64 { return sizeOf(slices.Values(c)) }

func sizeOf(pieces iter.Seq[[]byte]) (size int64) {
	for piece := range pieces {
		size += int64(len(piece))
	}
	return size
}

func (c chunks) isBlank() bool {
	return !slices.ContainsFunc(c, func(chunk []byte) bool { return len(bytes.TrimSpace(chunk)) > 0 })
}

func (c chunks) reader() io.Reader {
	buffers := net.Buffers(slices.Clone(c))
	return &buffers
}

// joined returns a copy in one slice.
func (c chunks) joined() []byte { return bytes.Join(c, nil) }

// replacing yields the pieces of bytes.ReplaceAll(c.joined(), old, with). Each is valid until the next.
func (c chunks) replacing(old, with []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var pending []byte
		for _, chunk := range c {
			pending = append(pending, chunk...)
			rest := pending
			for i := bytes.Index(rest, old); i >= 0; i = bytes.Index(rest, old) {
				if !yield(rest[:i]) || !yield(with) {
					return
				}
				rest = rest[i+len(old):]
			}
			settled := max(0, len(rest)-len(old)+1) // a match may begin after that
			if !yield(rest[:settled]) {
				return
			}
			pending = append(pending[:0], rest[settled:]...)
		}
		yield(pending)
	}
}
