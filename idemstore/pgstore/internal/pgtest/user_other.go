//go:build !unix

package pgtest

import "os/exec"

// runAs is never called, since only Unix has the user root.
func runAs(*exec.Cmd, int, int) {}
