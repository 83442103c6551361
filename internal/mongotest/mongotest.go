// Package mongotest runs MongoDB for tests, as scripts/servers has installed it. That package has no shell, and
// the root module has no driver, so each test brings a [Command].
package mongotest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
)

// Command sends a command, in extended JSON, to the database admin at a URL. It returns the response in relaxed JSON.
type Command func(ctx context.Context, url, command string) (response string, err error)

// Node is a process of mongod or mongos.
type Node struct {
	Addr string

	program string
	args    []string
	dir     string
	process *os.Process
	exited  chan struct{}
}

// URL reaches this node alone.
func (n *Node) URL() string { return "mongodb://" + n.Addr + "/?directConnection=true" }

// Start runs mongod with further arguments until the test ends. Without any, it is a standalone server.
func Start(t testing.TB, args ...string) *Node {
	n := newMongod(t, args...)
	t.Cleanup(n.remove)
	n.Restart(t)
	return n
}

func newMongod(t testing.TB, args ...string) *Node {
	n := newNode(t, "mongod", args...)
	n.args = append(n.args, "--dbpath", n.dir, "--wiredTigerCacheSizeGB", "1")
	return n
}

func newNode(t testing.TB, program string, args ...string) *Node {
	cache := cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache"))
	program = testkit.Program(t, cache+"/idem/servers/mongodb/bin/"+program)
	dir, err := os.MkdirTemp("", "idem-mongodb.")
	if err != nil {
		t.Fatal(err)
	}
	port := testkit.FreePort(t)
	return &Node{Addr: "127.0.0.1:" + port, program: program, dir: dir, args: slices.Concat(args, []string{
		"--bind_ip", "127.0.0.1", "--port", port, "--nounixsocket", "--logpath", dir + "/log", "--quiet",
		"--setParameter", "enableTestCommands=1", "--setParameter", "diagnosticDataCollectionEnabled=false",
	})}
}

// Restart starts a node that isn't running, with its data. It waits without a limit, since a busy machine is slow.
func (n *Node) Restart(t testing.TB) {
	_ = os.Remove(n.dir + "/log")
	cmd, exited := exec.Command(n.program, n.args...), make(chan struct{})
	var output testkit.Log
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &output, &output, serverProcess()
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // to Linux, the server's parent is this thread
		defer runtime.UnlockOSThread()
		started <- cmd.Start()
		_ = cmd.Wait()
		close(exited)
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	n.process, n.exited = cmd.Process, exited
	for !strings.Contains(n.log(), "Waiting for connections") {
		select {
		case <-exited:
			t.Fatalf("%s has exited: %v\n%s\n%s", n.program, cmd.ProcessState, &output, n.log())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (n *Node) log() string {
	text, _ := os.ReadFile(n.dir + "/log")
	return string(text)
}

// Kill ends the process at once, and keeps its data.
func (n *Node) Kill() {
	if n.process != nil {
		_ = n.process.Kill()
		<-n.exited
	}
}

// Signal sends a signal to the process, such as SIGSTOP to freeze it.
func (n *Node) Signal(signal os.Signal) error { return n.process.Signal(signal) }

func (n *Node) remove() {
	n.Kill()
	_ = os.RemoveAll(n.dir)
}

// Must sends a command to the node, and ends the test if it fails.
func (n *Node) Must(t testing.TB, send Command, command string) string {
	t.Helper()
	response, err := send(t.Context(), n.URL(), command)
	if err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return response
}

// IsPrimary reports whether the node takes writes.
func (n *Node) IsPrimary(t testing.TB, send Command) bool {
	t.Helper()
	return strings.Contains(n.Must(t, send, `{"hello": 1}`), `"isWritablePrimary":true`)
}

// StartReplicaSet is [Start] for a replica set of one node.
func StartReplicaSet(t testing.TB, send Command, args ...string) *Node {
	n := Start(t, append(args, "--replSet", "one")...)
	n.initiate(t, send)
	return n
}

func (n *Node) initiate(t testing.TB, send Command) {
	n.Must(t, send, fmt.Sprintf(`{"replSetInitiate": {"_id": "one", "members": [{"_id": 0, "host": %q}]}}`, n.Addr))
	testkit.Eventually(t, "the node is the primary", func() bool { return n.IsPrimary(t, send) })
}

var shared struct {
	sync.Mutex
	node *Node
}

// Shared returns a replica set of one node for all tests of the process, whose TestMain must call [StopShared].
func Shared(t testing.TB, send Command) *Node {
	shared.Lock()
	defer shared.Unlock()
	if shared.node == nil {
		shared.node = newMongod(t, "--replSet", "one")
		shared.node.Restart(t)
		shared.node.initiate(t, send)
	}
	return shared.node
}

// StopShared ends the node of [Shared], if there is one.
func StopShared() {
	if shared.node != nil {
		shared.node.remove()
	}
}
