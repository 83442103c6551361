package idemkafka

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOffsetsAreASet(t *testing.T) {
	const size = 60
	random := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		var o offsets
		var want [size]bool
		for range 12 {
			if random.IntN(4) == 0 {
				end := random.Int64N(size)
				o = o.until(end)
				clear(want[end:])
				continue
			}
			s := span{random.Int64N(size), 0}
			s.to = s.from + 1 + random.Int64N(size-s.from)
			o = o.add(s)
			for i := s.from; i < s.to; i++ {
				want[i] = true
			}
		}
		for i := range want {
			require.Equal(t, want[i], o.has(int64(i)), "%d in %v", i, o)
		}
		for i := 1; i < len(o); i++ {
			require.Less(t, o[i-1].to, o[i].from, "spans that touch are one: %v", o)
		}
	}
}

const maxMetadata = 4096 // of a broker with the default configuration

var aLog = logID{topic: [16]byte{1, 2, 3}, epoch: 7}

func TestMetadataTellsWhatIsSettled(t *testing.T) {
	for _, settled := range []offsets{
		{{0, 0}},
		{{0, 5}},
		{{0, 5}, {6, 7}},
		{{0, 1 << 60}, {1<<60 + 1, 1<<60 + 300}, {1 << 61, 1<<61 + 1}},
	} {
		p := progress{aLog, settled}
		text := p.metadata(maxMetadata)
		got, ok := parse(text, aLog.topic, p.end())
		require.True(t, ok)
		assert.Equal(t, p, got)
	}
}

func TestMetadataLeavesOutWhatDoesNotFit(t *testing.T) {
	p := progress{aLog, offsets{{0, 1000}}}
	for i := range int64(5000) {
		p.settled = append(p.settled, span{1001 + 2*i, 1002 + 2*i})
	}
	for _, limit := range []int{100, 1000, maxMetadata} {
		text := p.metadata(limit)
		assert.LessOrEqual(t, len(text), limit)
		assert.Greater(t, len(text), limit-5)
		got, ok := parse(text, aLog.topic, p.end())
		require.True(t, ok)
		assert.Equal(t, p.settled[:len(got.settled)], got.settled, "the earliest ones are kept")
	}
}

// A share of records fits, whatever their states are.
func TestMetadataHasRoomForAShareOfRecords(t *testing.T) {
	p := progress{aLog, offsets{{0, 1 << 40}}}
	for i := range int64(500) {
		p.settled = append(p.settled, span{1<<40 + 1 + 2*i, 1<<40 + 2 + 2*i})
	}
	text := p.metadata(maxMetadata)
	got, _ := parse(text, aLog.topic, p.end())
	assert.Len(t, got.settled, len(p.settled))
}

func TestOtherMetadataIsIgnored(t *testing.T) {
	text := (&progress{aLog, offsets{{0, 5}, {6, 7}}}).metadata(maxMetadata)
	begin := fmt.Sprintf("idem1 %x ", aLog.topic)
	require.Equal(t, begin+"7 5 1 1", text)
	for name, metadata := range map[string]string{
		"none":                         "",
		"a member's ID":                "kgo-4c1f2a",
		"only the log":                 begin,
		"half a span":                  begin + "7 5 1",
		"an empty span":                begin + "7 5 1 0",
		"a span that isn't apart":      begin + "7 5 0 1",
		"a span that goes back":        begin + "7 5 9 -8",
		"no number":                    begin + "7 5 1 x",
		"a number that is too large":   begin + "7 5 1 9223372036854775808",
		"a span beyond all offsets":    begin + "7 5 1 9223372036854775807",
		"spans beyond all offsets":     begin + "7 5 1 9223372036854775000 1000 1",
		"another topic of the name":    strings.Replace(text, "01", "02", 1),
		"of another offset, so a copy": begin + "7 4 2 1",
	} {
		_, ok := parse(metadata, aLog.topic, 5)
		assert.False(t, ok, name)
	}
	_, ok := parse(text, aLog.topic, 5)
	assert.True(t, ok)
}

func FuzzParse(f *testing.F) {
	f.Add((&progress{aLog, offsets{{0, 5}, {6, 7}}}).metadata(maxMetadata), int64(5))
	f.Fuzz(func(t *testing.T, metadata string, offset int64) {
		p, ok := parse(metadata, aLog.topic, offset)
		if ok && offset >= 0 {
			require.False(t, p.settled.has(offset), "the committed record isn't settled")
		}
	})
}
