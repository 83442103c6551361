// This program is built with a release's code. It relays the outbox "billing" of the database at its
// first argument, and posts each message to the URL that is its second, until its input ends.
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	pool, err := pgxpool.New(ctx, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	outbox := pgstore.NewOutbox(pool, "billing")
	if err := outbox.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	relay := &idemoutbox.Relay{
		Store: outbox, Publisher: idemoutbox.PublisherFunc(publish),
		Lease: 2 * time.Second, PollInterval: 20 * time.Millisecond, Logger: slog.New(slog.DiscardHandler),
	}
	if err := relay.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

func publish(_ context.Context, msgs []idemoutbox.Message) (errs []error) {
	for _, m := range msgs {
		resp, err := http.PostForm(os.Args[2], url.Values{"key": {m.Key}, "id": {m.ID}})
		if err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				err = errors.New(resp.Status)
			}
		}
		errs = append(errs, err)
	}
	return errs
}
