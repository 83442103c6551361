package main

import (
	"errors"
	"fmt"

	"github.com/idem-go/idem/idemdlq"
)

const (
	exitFailed      = 1
	exitUsage       = 2
	exitNotFound    = 3
	exitUnhealthy   = 4
	exitDeclined    = 5
	exitInterrupted = 130 // as shells report SIGINT
	exitClosedPipe  = 141 // and SIGPIPE
)

const scriptingHelp = `With --json a command prints one JSON object on each line, as it goes. Times are in RFC 3339, and
durations in seconds. A body that isn't UTF-8 is in "body_base64" instead of "body", and such
values are in "headers_base64" and "properties_base64". Questions, progress and errors go to
standard error.

In a table, a value with control characters is quoted and escaped, and "-" stands for no value.
On a terminal a long error is shortened; a pipe, --json and --body show all of it.

Without a terminal, a command that would ask shows what it would do and fails, unless it gets --yes.

Exit codes:
    0  success
    1  a server failed or refused, or the file, table or queue doesn't exist
    2  the command line is wrong, or lacks --yes
    3  no such claim, outbox, stuck message or dead letter
    4  idem doctor has found an error
    5  the answer to the question was no
  130  interrupted; nothing is lost, and the command can be repeated, but see "idem dlq redrive --help"
  141  the reader of the output has closed it`

// exitError is an error with an exit code of its own.
type exitError struct {
	error
	code int
}

func (e exitError) Unwrap() error { return e.error }

func exitErrorf(code int, format string, args ...any) error {
	return exitError{fmt.Errorf(format, args...), code}
}

func exitCodeOf(err error) int {
	if exit, ok := errors.AsType[exitError](err); ok {
		return exit.code
	}
	if errors.Is(err, idemdlq.ErrNotFound) {
		return exitNotFound
	}
	return exitFailed
}
