package idemamqp

import (
	"fmt"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
)

const contentTypeHeader = "content-type"

// idFunc is what WithID or WithIDFrom has set.
type idFunc func(*Delivery) (string, error)

// Identity returns the id of the message, with the name of the queue as its destination.
func (d *Delivery) Identity() (identity idem.Identity, _ error) {
	if d.id != nil && d.redeliveries > 0 {
		defer func() { d.noteIdentity(identity.ID) }()
	}
	return d.readIdentity()
}

func (d *Delivery) readIdentity() (idem.Identity, error) {
	if d.id == nil {
		return idem.IDAt(d.msg.MessageId, d.queue), nil
	}
	id, err := d.id(d)
	if err == nil {
		d.knownID.Store(&id)
	}
	return idem.IDAt(id, d.queue), err
}

// bestID returns the id of the message, or "" if the id function fails or panics. It calls that
// function only if no earlier call has succeeded.
func (d *Delivery) bestID() string {
	if id := d.knownID.Load(); id != nil {
		return *id
	}
	defer func() { _ = recover() }() // the Receiver that runs the message reports the panic
	identity, err := d.Identity()
	if err != nil {
		return ""
	}
	return identity.ID
}

func (d *Delivery) noteIdentity(id string) {
	if id == "" {
		d.keepIfLast() // the Receiver begins no run if the id function fails
		return
	}
	d.session.limit.identified(d, id)
}

// fallbackID is the id of a message in which a reader finds none. MassTransit copies an id that was
// never set to MessageId, where all such messages would share it.
func (d *Delivery) fallbackID() string {
	if d.msg.MessageId == "00000000-0000-0000-0000-000000000000" {
		return ""
	}
	return d.msg.MessageId
}

// idMessage returns the message for an [idemid.Func].
func (d *Delivery) idMessage() idemid.Message {
	header := func(name string) string {
		value, ok := d.msg.Headers[name]
		if !ok && strings.EqualFold(name, contentTypeHeader) {
			return d.msg.ContentType
		}
		text, _ := exactText(value)
		return text
	}
	return idemid.Message{Header: header, Body: d.msg.Body}
}

// exactText returns a header's value as text, if it is text or an integer.
func exactText(value any) (text string, ok bool) {
	switch v := value.(type) {
	case string:
		return v, true
	case []byte:
		return string(v), true
	case int8, int16, int32, int64, uint8, uint16, uint32:
		return fmt.Sprint(v), true
	}
	return "", false
}
