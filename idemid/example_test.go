package idemid_test

import (
	"fmt"

	"github.com/idem-go/idem/idemid"
)

// A program passes the Func to its adapter's WithIDFrom, which calls it like this.
func ExampleJSON() {
	read := idemid.JSON("payment", "id")
	fmt.Println(read(idemid.Message{Body: []byte(`{"payment": {"id": "pay-4711"}}`)}))
	// Output: pay-4711 <nil>
}
