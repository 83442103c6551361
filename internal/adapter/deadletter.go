package adapter

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/idem-go/idem"
)

// The headers that describe a dead letter. A new rejection replaces them, and a redrive removes
// them, so that a message doesn't grow.
const (
	OriginHeader     = "idem-origin"
	ErrorHeader      = "idem-error"
	DeliveriesHeader = "idem-deliveries"
	ReadIDHeader     = "idem-read-id" // only for people: no consumer takes it as an id
)

// MaxErrorText is the most bytes that [ErrorText] returns.
const MaxErrorText = 1000

// DescribesDeadLetter reports whether name is one of the headers that describe a dead letter.
func DescribesDeadLetter(name string) bool { return IsDeadLetterHeader(name) || name == ReadIDHeader }

// IsDeadLetterHeader is [DescribesDeadLetter] for earlier releases of the adapters. It must never
// change, since idemredis has a stored checksum of all other fields.
func IsDeadLetterHeader(name string) bool {
	return name == OriginHeader || name == ErrorHeader || name == DeliveriesHeader
}

// ErrorText returns the value of [ErrorHeader]: one line of valid, printable UTF-8, which every
// broker accepts. It is "" for nil.
func ErrorText(cause error) string {
	if cause == nil {
		return ""
	}
	return Shorten(strings.Map(printable, Shorten(cause.Error(), MaxErrorText)), MaxErrorText)
}

// ReadID returns the value of [ReadIDHeader] for the id that identify returns. It is "" if that is
// among the ids that the dead letter tells anyway, or if some broker would refuse or change it.
//
// identify runs the user's code, whose error or panic may be the very cause of the rejection.
func ReadID(identify func() (idem.Identity, error), known ...string) string {
	defer func() { _ = recover() }()
	identity, err := identify()
	id := identity.ID
	if err != nil || slices.Contains(known, id) || len(id) > MaxErrorText || strings.TrimSpace(strings.Map(printable, id)) != id {
		return ""
	}
	return id
}

func printable(r rune) rune {
	if unicode.IsGraphic(r) {
		return r
	}
	return ' '
}

// Shorten returns at most limit bytes of text, without splitting a character.
func Shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	end := max(limit, 0)
	for end > 0 && !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end]
}

// Header is a header of a dead letter.
type Header struct{ Name, Value string }

// Fit returns those of the headers, in order, that fit into room bytes, if each takes overhead
// bytes besides its name and value. It shortens [ErrorHeader], and leaves out any other header
// that is too long, and empty ones.
func Fit(room, overhead int, headers ...Header) []Header {
	var fitting []Header
	for _, h := range headers {
		left := room - overhead - len(h.Name)
		if h.Name == ErrorHeader {
			h.Value = Shorten(h.Value, left)
		}
		if h.Value != "" && len(h.Value) <= left {
			fitting = append(fitting, h)
			room = left - len(h.Value)
		}
	}
	return fitting
}
