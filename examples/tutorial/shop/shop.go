// Package shop has what the steps of docs/tutorial.md share: a database of charges, and a
// stand-in for a broker. To keep the steps short, it ends the program at an error.
package shop

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"strconv"

	_ "modernc.org/sqlite" // the driver

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// Placed is the message that an order was placed.
type Placed struct {
	ID      string // of this message; another one about the order has another
	Order   string
	Dollars int
}

// Delivery is one arrival of a message.
type Delivery = idem.AutoAck[Placed]

// Fingerprint has the fields that make a message the same message.
func Fingerprint(d *Delivery) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, []byte(d.Msg().Order), []byte(strconv.Itoa(d.Msg().Dollars)))
}

// Receiver handles the deliveries of orders.
type Receiver = idem.Receiver[*Delivery]

// Shop charges $20 for each order.
type Shop struct {
	DB *sql.DB
}

// Open returns a shop with an empty database, which lasts as long as the program.
func Open(ctx context.Context) *Shop {
	db, err := sql.Open("sqlite", ":memory:")
	Check(err)
	db.SetMaxOpenConns(1) // another connection would have another database
	_, err = db.ExecContext(ctx, "CREATE TABLE charges (order_id TEXT, dollars INTEGER)")
	Check(err)
	return &Shop{DB: db}
}

// Charge is the handler of an order.
func (s *Shop) Charge(ctx context.Context, d *Delivery) error {
	fmt.Printf("  charging $%d\n", d.Msg().Dollars)
	_, err := sqlstore.DB(ctx, s.DB).ExecContext(ctx, "INSERT INTO charges VALUES (?, ?)", d.Msg().Order, d.Msg().Dollars)
	return err
}

// PrintCharges prints the sum that each order has been charged.
func (s *Shop) PrintCharges(ctx context.Context) {
	rows, err := s.DB.QueryContext(ctx, "SELECT order_id, SUM(dollars) FROM charges GROUP BY order_id ORDER BY order_id")
	Check(err)
	defer rows.Close()
	for rows.Next() {
		var order string
		var dollars int
		Check(rows.Scan(&order, &dollars))
		fmt.Printf("total for %s: $%d\n", order, dollars)
	}
	Check(rows.Err())
}

// Deliver stands in for a broker: it delivers the orders, one after the other.
func Deliver(ctx context.Context, receiver *Receiver, orders ...string) {
	identity := func(m Placed) idem.Identity { return idem.IDAt(m.ID, "orders") }
	for _, order := range orders {
		fmt.Println(order, "arrives")
		placed := Placed{ID: order + "-placed", Order: order, Dollars: 20}
		Check(receiver.Receive(ctx, idem.NewAutoAck(placed, identity)))
	}
}

// Check ends the program if err isn't nil.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
