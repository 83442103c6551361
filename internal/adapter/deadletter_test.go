package adapter

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

func TestFitShortensOnlyTheError(t *testing.T) {
	origin, reason := Header{OriginHeader, "orders/billing"}, Header{ErrorHeader, "declined"}
	require.Equal(t, []Header{origin, reason}, Fit(43, 0, origin, reason))
	require.Equal(t, []Header{origin, {ErrorHeader, "decl"}}, Fit(43, 2, origin, reason))
	require.Equal(t, []Header{reason}, Fit(24, 0, origin, reason))
	require.Empty(t, Fit(-1, 0, origin, reason))
}

func TestReadIDIsRecordedOnlyWholeAndIfItIsNews(t *testing.T) {
	for id, want := range map[string]string{
		"order-21": "order-21", "known": "", "a\r\nb": "", " padded": "", "\xff": "", strings.Repeat("x", MaxErrorText+1): "",
	} {
		require.Equal(t, want, ReadID(func() (idem.Identity, error) { return idem.IDAt(id, "orders"), nil }, "known"))
	}
	require.Empty(t, ReadID(func() (idem.Identity, error) { panic("the cause of the rejection") }))
}

func TestEarlierAdaptersTakeTheReadIDForAPublishersHeader(t *testing.T) {
	require.False(t, IsDeadLetterHeader(ReadIDHeader))
	require.True(t, DescribesDeadLetter(ReadIDHeader))
}

func FuzzErrorHeader(f *testing.F) {
	f.Add("two\r\nlines", uint16(100))
	f.Add(strings.Repeat("ä", 600), uint16(21))
	f.Add(strings.Repeat("\xff", 1000), uint16(5000))
	f.Fuzz(func(t *testing.T, text string, room uint16) {
		for _, h := range Fit(int(room), 4, Header{ErrorHeader, ErrorText(errors.New(text))}) {
			require.LessOrEqual(t, len(h.Name)+len(h.Value)+4, int(room))
			require.LessOrEqual(t, len(h.Value), MaxErrorText)
			require.True(t, utf8.ValidString(h.Value))
			require.False(t, strings.ContainsAny(h.Value, "\r\n\x00"))
		}
	})
}
