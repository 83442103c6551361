package mongotest

import "syscall"

// serverProcess gives a server a session of its own, as scripts/services does, since Linux shares the cores
// among sessions. mongod yields its core many times for each write, so in the session of busy tests it
// runs thirty times slower. Ctrl-C doesn't reach that session, so the server ends with its parent.
func serverProcess() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}
