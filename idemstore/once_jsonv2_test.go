//go:build go1.27 && goexperiment.jsonv2

package idemstore_test

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"testing"

	"github.com/stretchr/testify/assert"
)

type streamed struct{ cents int64 }

func (s streamed) MarshalJSONTo(e *jsontext.Encoder) error { return json.MarshalEncode(e, s.cents) }

func (s *streamed) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return json.UnmarshalDecode(d, &s.cents)
}

func TestOnceDoesNotWarnOfAResultWithMarshalJSONTo(t *testing.T) {
	assert.False(t, warnsOf(t, streamed{5}))
	assert.False(t, warnsOf(t, map[string]streamed{"total": {5}}))
}
