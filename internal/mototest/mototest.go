// Package mototest runs moto, an emulator of AWS, for the tests of DynamoDB.
package mototest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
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
	"time"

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

// Canceled returns the error of a canceled transaction, with a code such as "None" for each of its items.
func Canceled(codes ...string) Response {
	return Refusal("TransactionCanceledException", `, "CancellationReasons": [{"Code": "`+strings.Join(codes, `"}, {"Code": "`)+`"}]`)
}

// Hook responds to a request, such as PutItem. It may pass it on to moto with send.
type Hook func(action, body string, send func() Response) Response

// Throttle returns a Hook that grants so many write units a second. A transaction takes two, another
// write takes one, and each request lasts 5 ms.
func Throttle(perSecond int) Hook {
	var mu sync.Mutex
	used := map[int64]int{} // by second
	take := func(units int) bool {
		mu.Lock()
		defer mu.Unlock()
		second := time.Now().Unix()
		if used[second]+units > perSecond {
			return false
		}
		used[second] += units
		return true
	}
	return func(action, _ string, send func() Response) Response {
		time.Sleep(5 * time.Millisecond)
		switch {
		case action == "TransactWriteItems" && !take(2):
			return Canceled("None", "ThrottlingError")
		case (action == "PutItem" || action == "DeleteItem") && !take(1):
			return Refusal("ProvisionedThroughputExceededException", "")
		}
		return send()
	}
}

// Moto is a process of the test's own.
type Moto struct {
	addr string
	mu   sync.Mutex // moto's conditions are atomic only if it gets one request at a time
}

// Start starts moto until the test ends. It waits without a limit, since a busy machine needs minutes.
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
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-exited
	})
	for len(log.Lines("Running on http")) == 0 {
		select {
		case <-exited:
			t.Fatalf("moto has exited: %v\n%s", cmd.ProcessState, &log)
		case <-time.After(20 * time.Millisecond):
		}
	}
	return &Moto{addr: "127.0.0.1:" + port}
}

// Endpoint returns a URL for a client. hook may be nil.
func (m *Moto) Endpoint(t testing.TB, hook Hook) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := m.respond(r, hook)
		if response.Status == 0 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(response.Status)
		_, _ = io.WriteString(w, response.Body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// Client is an HTTP client for the SDK that sends each request to its Hook, whatever the URL. Unlike
// an Endpoint, it works in simulated time, which stands still while moto works.
type Client struct {
	Moto *Moto
	Hook Hook
}

// Do responds to a request.
func (c Client) Do(r *http.Request) (*http.Response, error) {
	response := c.Moto.respond(r, c.Hook)
	if response.Status == 0 {
		return nil, errors.New("connection reset")
	}
	return &http.Response{StatusCode: response.Status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(response.Body))}, nil
}

func (m *Moto) respond(r *http.Request, hook Hook) Response {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return Response{}
	}
	send := func() Response { return m.send(r, body) }
	if hook == nil {
		return send()
	}
	_, action, _ := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	return hook(action, string(body), send)
}

// send outlasts the client, as a request that has reached DynamoDB does.
func (m *Moto) send(r *http.Request, body []byte) Response {
	m.mu.Lock()
	defer m.mu.Unlock()
	out, _ := http.NewRequestWithContext(context.Background(), http.MethodPost, "http://"+m.addr, bytes.NewReader(body))
	out.Header = r.Header
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(out) // an idle connection would stop simulated time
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
