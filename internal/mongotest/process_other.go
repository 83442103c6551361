//go:build !linux

package mongotest

import "syscall"

func serverProcess() *syscall.SysProcAttr { return nil }
