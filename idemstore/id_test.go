package idemstore_test

import (
	"encoding/hex"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/paging"
)

func TestDifferentWorkHasDifferentIDs(t *testing.T) {
	seen := map[idemstore.ID][]string{}
	for _, parts := range [][]string{
		{"http"}, {"http", ""}, {"http", "", ""}, {"message"},
		{"http", "ab", "c"}, {"http", "a", "bc"}, {"http", "abc"}, {"httpa", "bc"}, {"http", "c", "ab"},
		{"http", "\x00\x00\x00\x00\x00\x00\x00\x00"},
	} {
		id := idemstore.NewID(parts[0], parts[1:]...)
		assert.NotContains(t, seen, id, "%q has the ID of %q", parts, seen[id])
		assert.Equal(t, id, idemstore.NewID(parts[0], parts[1:]...))
		seen[id] = parts
	}
}

// TestIDsStayAsTheyAre: stores have them, and replicas of different versions share a store.
func TestIDsStayAsTheyAre(t *testing.T) {
	id := idemstore.NewID("http", "pay", "ann", "k1")
	assert.Equal(t, "", idemstore.IDFrom(t.Context()))
	assert.Equal(t, "fc5d954a-1dc0-8d03-b1d8-1e6a5806da76", idemstore.IDFrom(idemstore.WithID(t.Context(), id)))
}

func TestOrderedKeysStayAsTheyAre(t *testing.T) {
	for id, want := range map[string]string{
		"m1":                                   "ff30fd6d31000000000000000000000000000008eb7cc313a28f14ac3e5ba4b0",
		"0193f2a4-7c1e-7b52-9d3a-5e8f10c4b6d7": "ff30fd30313933663261342d376331652d3762a36c04278873586443fcaa892d",
		"":                                     strings.Repeat("0", 64),
	} {
		key := idemstore.OrderedMessageID("billing", idem.IDAt(id, "orders"))
		assert.Equal(t, want, hex.EncodeToString(key[:]), id)
	}
}

func TestIDFromIsAUUID(t *testing.T) {
	uuid := regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
	for i := range 100 {
		id := idemstore.NewID(strings.Repeat("x", i))
		assert.Regexp(t, uuid, idemstore.IDFrom(idemstore.WithID(t.Context(), id)))
	}
}

func TestWhatARecordAnswers(t *testing.T) {
	of := func(version byte, s string) idemstore.Fingerprint {
		return idemstore.NewFingerprint(version, []byte(s))
	}
	for _, tt := range []struct {
		name        string
		stored, now idemstore.Fingerprint
		done        bool
		want        error
	}{
		{"done", of(1, "a"), of(1, "a"), true, nil},
		{"running", of(1, "a"), of(1, "a"), false, idemstore.ErrRunning},
		{"done, with another fingerprint", of(1, "a"), of(1, "b"), true, idemstore.ErrMismatch},
		{"running, with another fingerprint", of(1, "a"), of(1, "b"), false, idemstore.ErrMismatch},
		{"another version", of(1, "a"), of(2, "b"), true, nil},
		{"none stored", idemstore.Fingerprint{}, of(1, "a"), true, nil},
		{"none stored, and the version 0 now", idemstore.Fingerprint{}, of(0, "a"), true, nil},
		{"the version 0 stored, and none now", of(0, "a"), idemstore.Fingerprint{}, true, nil},
		{"another fingerprint of the version 0", of(0, "a"), of(0, "b"), true, idemstore.ErrMismatch},
		{"none now", of(1, "a"), idemstore.Fingerprint{}, true, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			rec := idemstore.Record{Claim: idemstore.Claim{Fingerprint: tt.stored}, Done: tt.done, Result: []byte("result")}
			got, err := rec.Answer(idemstore.Claim{Fingerprint: tt.now})
			assert.Equal(t, tt.want, err)
			if tt.want == nil {
				assert.Equal(t, &rec, got)
			} else {
				assert.Nil(t, got)
			}
		})
	}
}

func FuzzParseCursor(f *testing.F) {
	for _, cursor := range []string{"", "ab", "zz", paging.After(idemstore.ID{0xab})} {
		f.Add(cursor)
	}
	f.Fuzz(func(t *testing.T, cursor string) {
		after, err := paging.Parse(cursor, 1)
		switch {
		case cursor == "":
			require.Equal(t, []byte{}, after)
		case err == nil:
			require.Equal(t, strings.ToLower(cursor), paging.After(idemstore.ID(after)))
		default:
			require.NotRegexp(t, `^[0-9a-f]{64}$`, cursor)
		}
	})
}
