package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/mattn/go-isatty"
)

// previewRows is the most rows that are shown before a question.
const previewRows = 10

// preview shows on standard error what a command is about to change.
func preview[R row](rows []R) error { return printRows(newPrinter(os.Stderr, false), rows) }

// confirm states the plan, and returns nil if the user agrees or has given --yes.
func (a *app) confirm(ctx context.Context, plan string) error {
	a.stderr.printf("%s", plan)
	if a.yes {
		return ctx.Err()
	}
	if fd := os.Stdin.Fd(); !isatty.IsTerminal(fd) && !isatty.IsCygwinTerminal(fd) {
		return exitErrorf(exitUsage, "nothing was changed: there is no terminal to ask on, and no --yes")
	}
	fmt.Fprint(os.Stderr, "Go ahead? [y/N] ")
	answer, err := interruptible(ctx, func() (string, error) {
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n') // the end of the input means no
		return strings.ToLower(strings.TrimSpace(line)), nil
	})
	if err == nil && answer != "y" && answer != "yes" {
		return exitErrorf(exitDeclined, "nothing was changed")
	}
	return err
}

// interruptible abandons a call that takes no context when ctx ends. The process exits soon after.
func interruptible[T any](ctx context.Context, call func() (T, error)) (T, error) {
	var value, zero T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = call()
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}
