package idemhttp_test

import (
	"context"
	"encoding/hex"
	"errors"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestTheGatewayWaitsForARestart(t *testing.T) {
	address := "127.0.0.1:" + testkit.FreePort(t)
	var dials, calls atomic.Int64
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { calls.Add(1) })}
	t.Cleanup(func() { _ = server.Close() })
	dialer := &net.Dialer{Control: func(string, string, syscall.RawConn) error {
		if dials.Add(1) != 2 { // the first connection is refused
			return nil
		}
		listener, err := net.Listen("tcp", address)
		if assert.NoError(t, err) {
			go func() { _ = server.Serve(listener) }()
		}
		return err
	}}
	gateway, err := newGateway(idemstore.NewMemory(), &url.URL{Scheme: "http", Host: address}, dialer, func(*http.Request) string { return "ann" })
	require.NoError(t, err)
	assert.Equal(t, ran(200, ""), send(gateway, request("/capture")))
	assert.Equal(t, replay(200, ""), send(gateway, request("/capture")))
	assert.EqualValues(t, 1, calls.Load())
}

func freeKey(ctx context.Context, store idemstore.Store, endpoint *idemhttp.Endpoint, scope, key string) error {
	id := endpoint.ID(scope, key)
	_, requestErr := store.Forget(ctx, id)
	_, fingerprintErr := store.Forget(ctx, idemstore.NewID("fingerprint", string(id[:])))
	return errors.Join(requestErr, fingerprintErr)
}

func TestTheClaimOfAKeptFingerprint(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) },
		func(s *service) { s.runner = &idemstore.ClaimFirst{Store: s.store, KeepFingerprint: true} })
	assert.Equal(t, ran(502, ""), s.post())

	stored, err := hex.DecodeString("15ced749e8c46efbf3b06393c5e0ff4583475aa1209853e8ca05c3e5f916935a") // a stored format
	require.NoError(t, err)
	rec, _, err := s.store.Lookup(t.Context(), idemstore.ID(stored))
	require.NoError(t, err)
	assert.True(t, rec.Done)

	assert.Equal(t, refused(422, "key-reused"), s.post(body("changed")))
	require.NoError(t, freeKey(t.Context(), s.store, s.endpoint, "ann", "k1"))
	assert.Equal(t, ran(502, ""), s.post(body("changed")))
}
