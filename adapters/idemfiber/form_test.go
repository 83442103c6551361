package idemfiber

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func FuzzSortedFormKeepsItsParts(f *testing.F) {
	const field = "--b\r\nContent-Disposition: form-data; name="
	f.Add([]byte(field + "z\r\n\r\n1\r\n" + field + "a\r\n\r\n2\r\n" + field + "z\r\n\r\n3\r\n--b--\r\n"))
	f.Add([]byte(field + "z\r\n\r\n1\r\n" + field))
	contents := func(parts []part) map[string][]string {
		byName := make(map[string][]string)
		for _, p := range parts {
			byName[p.name] = append(byName[p.name], string(p.content))
		}
		return byName
	}
	f.Fuzz(func(t *testing.T, form []byte) {
		parts, err := readParts(form, "b")
		sorted, sortErr := sortParts(form, "b")
		require.Equal(t, err == nil, sortErr == nil)
		if again, againErr := readParts(sorted, "b"); err == nil && againErr == nil {
			assert.Equal(t, contents(parts), contents(again))
		}
	})
}
