package sqlstore_test

// example_test.go and outbox_example_test.go are links to the examples of sqlstore, whose own module
// has no driver.

func Example_firstBatch() {
	ExampleStore_FirstBatch()
	// Output: [true true false] <nil>
}

func Example_outbox() {
	ExampleNewOutbox()
	// Output: billed c1: 500 cents
}
