package httpkey

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// parseByPattern is Parse with keyPattern for each value.
func parseByPattern(value string) (key string, ok bool) {
	value = strings.Trim(value, " \t")
	match := keyPattern.FindStringSubmatch(value)
	if match == nil || len(value) > maxKeyHeader {
		return "", false
	}
	key = unescape.Replace(match[1]) + match[2]
	return key, strings.TrimSpace(key) != "" && len(key) <= Max
}

// Parse reads a plain key as keyPattern does, also if it is not valid UTF-8.
func TestParseAgreesWithThePattern(t *testing.T) {
	var values []string
	for i := range 256 {
		b := string([]byte{byte(i)})
		values = append(values, b, "a"+b+"z", "\xe2\x82"+b, `"`+b+`"`)
	}
	for _, n := range []int{Max, Max + 1, maxKeyHeader, maxKeyHeader + 1} {
		values = append(values, strings.Repeat("k", n))
	}
	pieces := []string{
		"a", "key-1", " ", "\t", "\n", `"`, `\`, `\\`, `\"`, ",", ";", ";v=1", "\x7f",
		"é", "\u0085", "\u00a0", "\ufffd", "\xff", "\xc3", "\xc0\xa2", "\xed\xa0\x80",
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		var value strings.Builder
		for range rng.IntN(6) {
			value.WriteString(pieces[rng.IntN(len(pieces))])
		}
		values = append(values, value.String(), `"`+value.String()+`"`)
	}
	for _, value := range values {
		want, wantOK := parseByPattern(value)
		got, ok := Parse(value)
		require.Equal(t, wantOK, ok, "%q", value)
		require.Equal(t, want, got, "%q", value)
	}
}
