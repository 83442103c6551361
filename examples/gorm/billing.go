package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"gorm.io/gorm"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
)

type order struct {
	ID    string `json:"id"`
	Cents int64  `json:"cents"`
}

type bill struct {
	ID      int64  `json:"id"`
	OrderID string `json:"order_id"`
	Cents   int64  `json:"cents"`
}

type billing struct {
	orm    *gorm.DB
	events idemoutbox.Enqueuer
	topic  string
}

// handle writes the bill of an order and its event. If it returns an error, both are rolled back.
func (b *billing) handle(ctx context.Context, d *idemamqp.Delivery) error {
	o, err := decode(d)
	if err != nil {
		return idem.WithOutcome(err, idem.Reject) // another attempt can't help
	}
	row := bill{OrderID: o.ID, Cents: o.Cents}
	if err := b.orm.WithContext(ctx).Create(&row).Error; err != nil {
		return err
	}
	body, err := json.Marshal(row) // a replay changes row.ID, so the next service's fingerprint must omit it
	if err != nil {
		return err
	}
	return b.events.Enqueue(ctx, idemoutbox.Message{ID: eventID(ctx, "billed"), Topic: b.topic, Key: o.ID, Body: body})
}

// eventID returns an id that stays the same if the message is replayed after a restore, so that
// the next service skips the repeated event. Each event of a message needs its own name.
// If tenants can use the same message ids, put the tenant into the name.
func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}

// fingerprint tells a duplicate from another order that has the same message id.
func fingerprint(d *idemamqp.Delivery) idemstore.Fingerprint {
	o, _ := decode(d) // handle rejects a bad order
	return idemstore.NewFingerprint(1, []byte(o.ID), fmt.Append(nil, o.Cents))
}

func decode(d *idemamqp.Delivery) (order, error) {
	var o order
	if d.Msg().MessageId == "" { // the inbox could not find its duplicates
		return o, errors.New("the order has no message id")
	}
	if err := json.Unmarshal(d.Msg().Body, &o); err != nil {
		return o, fmt.Errorf("not an order: %w", err)
	}
	if o.ID == "" || o.Cents < 1 {
		return o, fmt.Errorf("the order has the id %q and %d cents, but needs an id and at least 1 cent", o.ID, o.Cents)
	}
	return o, nil
}
