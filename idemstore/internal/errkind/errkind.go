// Package errkind makes errors that match a sentinel without repeating its text.
package errkind

import "fmt"

// New returns an error with the formatted text, which unwraps to kind.
func New(kind error, format string, args ...any) error {
	return &kindError{kind: kind, text: fmt.Sprintf(format, args...)}
}

type kindError struct {
	kind error
	text string
}

func (e *kindError) Error() string { return e.text }
func (e *kindError) Unwrap() error { return e.kind }
