package idemhttp_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"unicode/utf8"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// This keeps its keys in memory. For a service that takes payments, copy docs/providers.md, which also
// lets a call finish after its client has hung up.
func Example() {
	user := func(r *http.Request) string { name, _, _ := r.BasicAuth(); return name } // "" answers 401
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory(), KeepFingerprint: true}
	endpoint, err := idemhttp.New(runner, "create-payment", idemhttp.Policy{Scope: user})
	if err != nil {
		log.Fatal(err)
	}
	payments := 0
	create := func(w http.ResponseWriter, _ *http.Request) {
		payments++
		w.WriteHeader(http.StatusCreated)
		_, _ = fmt.Fprintf(w, "payment %d", payments)
	}
	srv := httptest.NewServer(endpoint.Handler(http.HandlerFunc(create)))
	defer srv.Close()

	for range 2 {
		r, _ := http.NewRequest(http.MethodPost, srv.URL, strings.NewReader("5 dollars"))
		r.SetBasicAuth("ann", "secret")
		r.Header.Set("Idempotency-Key", "k1")
		resp, err := srv.Client().Do(r)
		if err != nil {
			log.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		fmt.Printf("%s: %s, replayed: %q\n", resp.Status, body, resp.Header.Get("Idempotent-Replayed"))
	}
	// Output:
	// 201 Created: payment 1, replayed: ""
	// 201 Created: payment 1, replayed: "true"
}

// JSON can be written in many ways. This fingerprint compares what it means. It allocates about
// 18 times the size of a body, and several times as much for one of tiny objects, so keep MaxBody low.
// It is for JSON alone: a multipart form that a client builds anew would get 422.
func ExamplePolicy_fingerprint() {
	meaning := func(_ *http.Request, body []byte) (version byte, same []byte) {
		dec := json.NewDecoder(bytes.NewReader(body))
		dec.UseNumber() // a float64 would round large numbers
		var v any
		// Decode would turn all bytes that aren't UTF-8 into the same character.
		if !utf8.Valid(body) || dec.Decode(&v) != nil || dec.More() {
			return 2, body
		}
		same, _ = json.Marshal(v) // sorts the keys
		return 2, same
	}
	_, one := meaning(nil, []byte(`{"account": "a1", "cents": 500}`))
	_, other := meaning(nil, []byte(`{"cents":500,"account":"a1"}`))
	fmt.Println(string(one) == string(other))
	_, one = meaning(nil, []byte("\"M\xfcller\"")) // two names in Latin-1
	_, other = meaning(nil, []byte("\"M\xf6ller\""))
	fmt.Println(string(one) == string(other))
	// Output:
	// true
	// false
}

// The token is in the first response alone. A retry learns that it was issued, and where to revoke it.
func ExamplePolicy_omitBody() {
	user := func(*http.Request) string { return "ann" }
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	endpoint, err := idemhttp.New(runner, "create-token", idemhttp.Policy{Scope: user, OmitBody: true})
	if err != nil {
		log.Fatal(err)
	}
	create := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", "/tokens/7")
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, "the secret")
	}))

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/tokens", nil)
		r.Header.Set("Idempotency-Key", "k1")
		w := httptest.NewRecorder()
		create.ServeHTTP(w, r)
		fmt.Printf("%d %s %q\n", w.Code, w.Header().Get("Location"), w.Body)
	}
	// Output:
	// 201 /tokens/7 "the secret"
	// 201 /tokens/7 ""
}
