package idemhttp

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReplacingFindsAMatchAcrossChunksAndStopsWithItsLoop(t *testing.T) {
	pieces := chunks{[]byte("a--x"), []byte("yb")}.replacing([]byte("--xy"), []byte("--"))
	for i, want := range []string{"a", "a", "a--", "a--", "a--b"} {
		var got []byte
		n := 0
		for piece := range pieces {
			if got, n = append(got, piece...), n+1; n > i {
				break
			}
		}
		assert.Equal(t, want, string(got))
	}
}
