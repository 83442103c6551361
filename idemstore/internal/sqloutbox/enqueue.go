package sqloutbox

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"

	"github.com/idem-go/idem/idemoutbox"
)

// One INSERT stays well within the databases' limits on parameters and on a packet's size.
const (
	insertRows  = 100
	insertBytes = 1 << 20
)

// Enqueue writes msgs with exec, which runs a statement in the caller's transaction.
func (t *Table) Enqueue(ctx context.Context, msgs []idemoutbox.Message, exec func(sql string, args []any) error) error {
	if err := idemoutbox.ValidateName(t.name); err != nil {
		return err
	}
	msgs, err := idemoutbox.Prepare(ctx, msgs, t.opts...)
	if err != nil {
		return err
	}
	for len(msgs) > 0 {
		n := 0
		for size := 0; n < min(len(msgs), insertRows) && size < insertBytes; n++ {
			size += msgs[n].Size()
		}
		if err := exec(t.insert(msgs[:n])); err != nil {
			return t.wrapError("enqueue", err)
		}
		msgs = msgs[n:]
	}
	return nil
}

// insert returns a statement whose rows are numbered in the order of msgs.
func (t *Table) insert(msgs []idemoutbox.Message) (sql string, args []any) {
	now := t.dialect.macros.Replace("{now}")
	rows := make([]string, len(msgs))
	for i, m := range msgs {
		row := []string{now}
		for _, value := range []any{t.name, m.ID, m.Topic, m.Key, encodeHeaders(m.Headers), m.Body, int64(m.Size()), LaneOf(m.Key)} {
			placeholder := t.dialect.placeholder(len(args) + 1)
			if text, ok := value.(string); ok && t.dialect.hexText {
				placeholder, value = "UNHEX(?)", hex.EncodeToString([]byte(text))
			}
			row, args = append(row, placeholder), append(args, value)
		}
		rows[i] = "(" + strings.Join(row, ", ") + ")"
	}
	return "INSERT INTO " + t.qualify("idem_outbox") +
		" (created_at, outbox, id, topic, msg_key, headers, body, size, lane) VALUES " + strings.Join(rows, ", "), args
}

// LaneOf returns the positive number under which a key is indexed. It is part of the stored
// format. Scans go by a hash, because by the key itself they would never end while keys keep
// rising, as order numbers do. Keys that collide merely share their order.
func LaneOf(key string) int64 {
	if key == "" {
		return 1 + rand.Int64N(math.MaxInt64)
	}
	sum := sha256.Sum256([]byte(key))
	return max(int64(binary.BigEndian.Uint64(sum[:])>>1), 1)
}

const noHeaders = "{}"

func encodeHeaders(headers map[string]string) string {
	if len(headers) == 0 {
		return noHeaders
	}
	text, _ := json.Marshal(headers) // can't fail for strings
	return string(text)
}
