// Package mototest runs moto, an emulator of AWS, for the tests of DynamoDB.
package mototest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
)

// Response is one of DynamoDB. The zero Response cuts the connection.
type Response struct {
	Status int
	Body   string
}

// Refusal returns an error of DynamoDB. more are further members of its JSON, each with a comma before it.
func Refusal(code, more string) Response {
	return Response{http.StatusBadRequest, fmt.Sprintf(`{"__type": "com.amazonaws.dynamodb.v20120810#%s", "Message": "injected"%s}`, code, more)}
}

// Hook responds to a request, such as PutItem. It may pass it on to moto with send.
type Hook func(action, body string, send func() Response) Response

// Moto is a process of the test's own.
type Moto struct {
	addr string
	mu   sync.Mutex // moto's conditions are atomic only if it gets one request at a time
}

// Start starts moto until the test ends.
func Start(t testing.TB) *Moto {
	cache := cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache"))
	port := testkit.FreePort(t)
	cmd := exec.Command(testkit.Program(t, cache+"/idem/servers/moto/bin/moto_server"), "-H", "127.0.0.1", "-p", port)
	cmd.Env = append(os.Environ(), "AWS_EC2_METADATA_DISABLED=true")
	var log testkit.Log
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	log.Await(t, "Running on http")
	return &Moto{addr: "127.0.0.1:" + port}
}

// Endpoint returns a URL for a client. hook may be nil.
func (m *Moto) Endpoint(t testing.TB, hook Hook) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		send := func() Response { return m.send(r, body) }
		var response Response
		if _, action, _ := strings.Cut(r.Header.Get("X-Amz-Target"), "."); hook != nil {
			response = hook(action, string(body), send)
		} else {
			response = send()
		}
		if response.Status == 0 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(response.Status)
		_, _ = io.WriteString(w, response.Body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// send outlasts the client, as a request that has reached DynamoDB does.
func (m *Moto) send(r *http.Request, body []byte) Response {
	m.mu.Lock()
	defer m.mu.Unlock()
	out, _ := http.NewRequestWithContext(context.Background(), http.MethodPost, "http://"+m.addr, bytes.NewReader(body))
	out.Header = r.Header
	response, err := http.DefaultTransport.RoundTrip(out)
	if err != nil {
		return Response{}
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return Response{}
	}
	return Response{response.StatusCode, string(text)}
}
