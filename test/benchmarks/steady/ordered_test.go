//go:build unix

package steady

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemstore"
)

// sentAt returns when the nth message was sent.
func sentAt(n int64) time.Time {
	return time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(n) * spacing)
}

func uuidV7(n int64) (idem.Identity, error) {
	ms := sentAt(n).UnixMilli()
	return idem.ID(fmt.Sprintf("%08x-%04x-7%03x-%04x-%012x", ms>>16, ms&0xFFFF, rand.N(1<<12), 1<<15|rand.N(1<<14), rand.Int64N(1<<48))), nil
}

func kafkaID(n int64) (idem.Identity, error) {
	const partitions, firstOffset = 12, 10_000_000
	record := &kgo.Record{Topic: "orders", Partition: int32(n % partitions), Offset: firstOffset + n/partitions, Timestamp: sentAt(n)}
	return idemkafka.NewDelivery(record).Identity()
}

// ordered measures n messages under OrderedClaims, where id returns the id of each message in turn.
//
// The table is written in the order of the messages, and its oldest n claims have expired. Claims that
// were added just before the run, as in steady, would still be in the buffers when they are purged.
func (s *server) ordered(id func(int64) (idem.Identity, error), write func(int), claims, n int) (bytes float64, c cost) {
	var sent atomic.Int64
	s.layout, s.nextID = idemstore.OrderedClaims, func() (idem.Identity, error) { return id(sent.Add(1)) }
	defer func() { s.layout, s.nextID = idemstore.HashedClaims, randomID }()
	s.fill(0)
	bytes = s.bytesOf(write, 2*n)

	s.fill(0)
	s.appendClaims(n, -time.Hour)
	for range claims / n {
		s.appendClaims(n, 24*time.Hour)
	}
	s.exec(s.statistics)
	s.open()
	c = s.paced(write, n)
	if !testing.Short() { // a few messages may start no purge
		require.Zero(s.t, s.number("SELECT count(*) FROM idem_claims WHERE "+s.expired), "claims that weren't purged")
	}
	return bytes, c
}

// appendClaims writes the ordered claims of the next n messages, far faster than a store could.
func (s *server) appendClaims(n int, keep time.Duration) {
	keys := make([]string, n)
	for i := range keys {
		id, err := s.nextID()
		require.NoError(s.t, err)
		key := idemstore.OrderedMessageID("billing", id)
		keys[i] = hex.EncodeToString(key[:])
	}
	s.exec(fmt.Sprintf(s.addKeys, keep.Microseconds(), `["`+strings.Join(keys, `","`)+`"]`))
}
