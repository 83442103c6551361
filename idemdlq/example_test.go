package idemdlq_test

import (
	"context"
	"fmt"
	"log"

	"github.com/idem-go/idem/idemdlq"
)

// List why the messages of a queue were rejected, and move them back once the cause is fixed.
func Example() {
	var letters idemdlq.Queue // from your adapter's NewDeadLetters
	ctx, filter := context.Background(), idemdlq.Filter{Origin: "orders", Limit: 100}
	for letter, err := range letters.List(ctx, filter) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(letter.ID, letter.Error)
	}

	moved, err := letters.Redrive(ctx, filter, nil)
	fmt.Println(moved, err) // after an error, repeat the call
}
