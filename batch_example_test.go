package idem_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"

	"github.com/idem-go/idem"
)

// Each message gets its own result, so the batch isn't split.
func ExampleBatch() {
	index := func(_ context.Context, batch []*idem.AutoAck[string]) error {
		results := make(idem.BatchErrors, len(batch))
		for i, d := range batch {
			if d.Msg() == "" {
				results[i] = idem.WithOutcome(errors.New("the document is empty"), idem.Reject)
			}
		}
		return results
	}
	receiver := &idem.Receiver[*idem.AutoAck[string]]{
		Handle:  idem.Batch(index, idem.BatchOptions{Size: 10, Concurrency: 2}),
		Observe: func(_ context.Context, e idem.Event) { fmt.Println(e.Result) },
		Logger:  slog.New(slog.DiscardHandler),
	}

	documents := make(chan string, 3)
	documents <- "invoice"
	documents <- ""
	documents <- "receipt"
	close(documents)
	if err := receiver.Consume(context.Background(), 20, idem.FromChannel(documents, nil)); err != nil {
		log.Fatal(err)
	}
	// Unordered output:
	// handled
	// handled
	// rejected
}
