// The other files here are links to the examples of sqlstore, whose own module has no driver.
package sqlstore_test

import _ "modernc.org/sqlite"

func Example_firstBatch() {
	ExampleStore_FirstBatch()
	// Output: [true true false] <nil>
}

func Example_outbox() {
	ExampleNewOutbox()
	// Output: billed c1: 500 cents
}
