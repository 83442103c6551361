package adapter_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/internal/adapter"
)

func TestFirstIDCountsOnlyForItsMessage(t *testing.T) {
	// printf '\0\0\0\0\0\0\0\6ordersbody' | sha256sum
	const stored = "710ae968f45eb1e4:0@17"
	assert.Equal(t, stored, adapter.EncodeFirstID("0@17", "orders", []byte("body")))
	assert.Equal(t, "0@17", adapter.DecodeFirstID(stored, "orders", []byte("body")))
	assert.Empty(t, adapter.DecodeFirstID(stored, "events", []byte("body")))
	assert.Empty(t, adapter.DecodeFirstID(stored, "orders", []byte("derived")))
	assert.Empty(t, adapter.DecodeFirstID(stored, "order", []byte("sbody")))
}

func FuzzFirstID(f *testing.F) {
	f.Add("a:b", "orders", []byte("body"))
	f.Add("", "", []byte{})
	f.Fuzz(func(t *testing.T, id, destination string, body []byte) {
		assert.Equal(t, id, adapter.DecodeFirstID(adapter.EncodeFirstID(id, destination, body), destination, body))
		assert.Empty(t, adapter.DecodeFirstID(id, destination, body))
	})
}
