package adapter

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"strings"
)

// TopicHeader names the topic for which a publisher wrote the header idem-id. On another topic that
// id may have been copied to many messages.
const TopicHeader = "idem-topic"

// FirstIDHeader carries the id that the broker first gave a message, such as its offset, through
// dead letter and redrive. A consumer takes it in place of the broker's new id, and removes the
// header before the handler can pass it on.
//
// Other programs copy headers to the messages that they derive, which must not share an id. So the
// value has a checksum of the destination and the body, and counts only where both are the same.
const FirstIDHeader = "idem-first-id"

// EncodeFirstID returns the value of [FirstIDHeader] that gives id to a message with this body in
// this queue, topic or stream.
func EncodeFirstID(id, destination string, body []byte) string {
	return checksum(destination, body) + ":" + id
}

// DecodeFirstID returns the id in a value of [FirstIDHeader]. It returns "" if the value is empty,
// malformed, or was written for another destination or body.
func DecodeFirstID(value, destination string, body []byte) string {
	sum, id, ok := strings.Cut(value, ":")
	if !ok || sum != checksum(destination, body) {
		return ""
	}
	return id
}

// checksum is stored in messages, so it must never change.
func checksum(destination string, body []byte) string {
	hash := sha256.New()
	hash.Write(binary.BigEndian.AppendUint64(nil, uint64(len(destination))))
	hash.Write([]byte(destination))
	hash.Write(body)
	return hex.EncodeToString(hash.Sum(nil)[:8])
}
