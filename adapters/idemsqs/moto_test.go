//go:build go1.25

package idemsqs

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"regexp"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/idem-go/idem/internal/backoff"
)

// oneAtATime is an HTTP client for moto, whose threads change a queue without a lock: a delete beside
// another request can lose a message, or bring one back. A long poll becomes a series of short ones,
// so that it doesn't hold up the others.
type oneAtATime struct {
	mu   *sync.Mutex // shared by all clients of the queue
	next aws.HTTPClient
}

var waitTime = regexp.MustCompile(`"WaitTimeSeconds":\d+`)

func (c oneAtATime) Do(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	var in request
	if err := json.Unmarshal(body, &in); err != nil {
		return nil, err
	}
	body = waitTime.ReplaceAll(body, []byte(`"WaitTimeSeconds":0`))
	end := time.Now().Add(time.Duration(in.WaitTimeSeconds) * time.Second)
	for {
		response, empty, err := c.send(r, body)
		if !empty || !time.Now().Before(end) || !backoff.Sleep(r.Context(), 100*time.Millisecond) {
			return response, err
		}
	}
}

// send also reports whether the request has succeeded, and returned no message.
func (c oneAtATime) send(r *http.Request, body []byte) (_ *http.Response, empty bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r = r.Clone(r.Context())
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	response, err := c.next.Do(r)
	if err != nil {
		return nil, false, err
	}
	defer response.Body.Close()
	out, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, false, err
	}
	received := *response
	received.Body = io.NopCloser(bytes.NewReader(out))
	return &received, response.StatusCode == http.StatusOK && !bytes.Contains(out, []byte(`"ReceiptHandle"`)), nil
}
