// Package tracingtest tests that a broker's limits on headers park no message for its tracing headers.
package tracingtest

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// Check relays a message with its own headers, the three tracing headers, and that many bytes of
// baggage. It must arrive with its own headers, and without the dropped ones.
func Check(t *testing.T, setup idemtest.PublisherSetup, own map[string]string, baggage int, dropped ...string) {
	t.Helper()
	noise := make([]byte, baggage) // which no compression makes fit
	_, _ = rand.Read(noise)
	headers := map[string]string{"baggage": base64.StdEncoding.EncodeToString(noise)[:baggage], "tracestate": "vendor=1", "traceparent": "00-1-2-01"}
	maps.Copy(headers, own)
	db := idemtest.NewDB()
	outbox := db.Outbox(testkit.Name()) // a commit wakes all relays of that name, also those of parallel tests
	_, err := db.Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
		return nil, outbox.Enqueuer().Enqueue(ctx, idemoutbox.Message{Topic: setup.Topic, Key: "customer 7", Headers: headers, Body: []byte("paid")})
	})
	if err != nil {
		t.Fatal(err)
	}

	var log testkit.Log
	events := make(chan idemoutbox.Event, 1)
	relay := &idemoutbox.Relay{Store: outbox, Publisher: setup.Publisher, Logger: log.Logger(), Observe: func(_ context.Context, e idemoutbox.Event) {
		if e.Result != idemoutbox.Retried {
			events <- e
		}
	}}
	testkit.Start(t, relay.Run)
	if e := testkit.Receive(t, "the relay's result", events); e.Result != idemoutbox.Published {
		t.Fatalf("the message is %v: %v", e.Result, e.Err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	got, err := setup.Receive(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range headers {
		if slices.Contains(dropped, name) {
			want = ""
		}
		if got.Headers[name] != want {
			t.Errorf("the header %q is %.64q, want %.64q", name, got.Headers[name], want)
		}
	}
}
