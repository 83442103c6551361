package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"text/tabwriter"
	"time"
)

// scene is something that happens to a client, and how many payments it must have in the
// end.
type scene struct {
	what     string
	payments int
	play     func(*client)
}

const fiveDollars = `{"account":"a1","cents":500}`

var scenes = []scene{
	{"the answer is lost on its way back", 1, func(c *client) { c.loses = 1; c.pay("k", fiveDollars) }},
	{"the service fails before it pays", 1, func(c *client) { c.faults = []string{"before"}; c.pay("k", fiveDollars) }},
	{"it fails after it has paid", 1, func(c *client) { c.faults = []string{"after"}; c.pay("k", fiveDollars) }},
	{"a double click", 1, func(c *client) { c.copies(2) }},
	{"sixty copies at once", 1, func(c *client) { c.copies(60) }},
	{"the key again, for another amount", 1, func(c *client) { c.pay("k", fiveDollars); c.pay("k", `{"account":"a1","cents":900}`) }},
	{"two payments, two keys", 2, func(c *client) { c.pay("k1", fiveDollars); c.pay("k2", fiveDollars) }},
	{"no key", 0, func(c *client) { c.pay("", fiveDollars) }},
}

var scenesAtProvider = []scene{
	{"a provider's answer is lost", 1, func(c *client) { c.pay("k", fiveDollars) }},
	{"it is lost, and the client changes the amount", 1, func(c *client) {
		for _, body := range []string{fiveDollars, `{"account":"a1","cents":900}`, fiveDollars} {
			answer, _ := c.send("k", body)
			c.got = append(c.got, answer)
		}
	}},
}

func (c *client) copies(n int) {
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() { c.pay("k", fiveDollars) })
	}
	wg.Wait()
}

var errWrong = errors.New("demo: a client has paid too often, or not at all")

func demo(ctx context.Context, out io.Writer) error {
	log.SetOutput(io.Discard) // the failures are played
	fmt.Fprint(out, "A client that retries until it knows, against a service that takes each payment once.\n\n")
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "what happens\twhat the client gets\tpayments")
	err := errors.Join(playAll(ctx, table, scenes, false), playAll(ctx, table, scenesAtProvider, true))
	return errors.Join(err, table.Flush())
}

func playAll(ctx context.Context, out io.Writer, scenes []scene, atProvider bool) error {
	dir, err := os.MkdirTemp("", "payments")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	s, err := open(ctx, filepath.Join(dir, "payments.db"), atProvider)
	if err != nil {
		return err
	}
	defer s.closeStore()
	server := httptest.NewServer(s.handler(faulty))
	defer server.Close()
	for i, scene := range scenes {
		c := &client{url: server.URL + "/payments", user: fmt.Sprint("user", i)}
		scene.play(c)
		made, listErr := s.book.list(ctx, c.user)
		fmt.Fprintf(out, "%s\t%s\t%d\n", scene.what, c.summary(), len(made))
		if listErr != nil || len(made) != scene.payments {
			err = errWrong
		}
	}
	return errors.Join(err, s.closeClaims(ctx))
}

// faulty fails as the header Fault says, before or after the payment.
func faulty(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(50 * time.Millisecond) // long enough for copies to meet
		if r.Header.Get("Fault") == "before" {
			http.Error(w, "no connection", http.StatusInternalServerError)
			return
		}
		next.ServeHTTP(w, r)
		if r.Header.Get("Fault") == "after" {
			panic(http.ErrAbortHandler)
		}
	})
}
