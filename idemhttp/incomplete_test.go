package idemhttp_test

import (
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/idemhttp"
)

func TestResponseThatBreaksOffIsNotStored(t *testing.T) {
	breakOff := func(s *service) *service {
		s.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			assert.NoError(t, s.endpoint.Serve(w, r, func(w http.ResponseWriter, _ *http.Request) error {
				_, _ = io.WriteString(w, "half")
				return idemhttp.ErrIncompleteResponse
			}))
		})
		assert.Equal(t, refused(500, "failed"), s.post())
		return s
	}
	assert.Equal(t, refused(500, "failed"), breakOff(serve(t, nil, transactional)).post())
	assert.Equal(t, refused(409, "no-answer"), breakOff(serve(t, nil)).post(), "ClaimFirst can't roll back")
}

func TestFailureAfterSuccessIsLogged(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "half")
		w.WriteHeader(http.StatusInternalServerError)
	})
	assert.Equal(t, ran(200, "half"), s.post())
	assert.Contains(t, s.logs.String(), "ignored=500")
}

func TestEmptyBodyOfUnknownLengthIsLogged(t *testing.T) {
	chunked := func(r *http.Request) { r.ContentLength = -1 }
	s := serve(t, nil)
	s.post(chunked)
	s.post(key("k2"), body(""))
	assert.Empty(t, s.logs.String())
	assert.Equal(t, ran(201, "run 3"), s.post(key("k3"), body(""), chunked))
	assert.Contains(t, s.logs.String(), "a body of unknown length is empty")
}
