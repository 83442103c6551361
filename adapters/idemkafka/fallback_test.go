package idemkafka

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestHowLongARebalanceWaitsWithoutListeners(t *testing.T) {
	const limit = time.Minute
	nothing := func(*Delivery) {}
	ask := func(d *Delivery) { d.Lost() }
	watchAndAsk := func(d *Delivery) { d.WaitContext(); d.Lost() }
	for name, tt := range map[string]struct {
		before, during func(*Delivery)
		want           time.Duration
	}{
		"a loop has only taken it":         {nothing, nothing, 0},
		"it waits for its group":           {nothing, ask, 0},
		"it runs":                          {ask, nothing, limit},
		"its ack may follow":               {ask, ask, 500 * time.Millisecond},
		"it is acked":                      {ask, func(d *Delivery) { d.Lost(); _ = d.Ack(t.Context()) }, 0},
		"its handler asks, and goes on":    {watchAndAsk, ask, limit},
		"the receiver says that it's done": {watchAndAsk, (*Delivery).ReceiverDone, 0},
	} {
		d := delivered(t, &kgo.Record{})
		d.source.assigned = []*partition{d.part}
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			tt.before(d)
			d.part.close()
			tt.during(d)
			d.source.awaitHandlers(t.Context(), limit)
			assert.Equal(t, tt.want, time.Since(start), name)
		})
	}
}

func TestARequeuedRecordKeepsItsPlaceWithoutListeners(t *testing.T) {
	for name, tt := range map[string]struct {
		group func(*Delivery) string
		want  []int64
	}{
		"by partition": {(*Delivery).Group, []int64{0, 1, 2, 3, 4}},
		"by key":       {ByKey, []int64{0, 1, 4}},
	} {
		first := delivered(t, &kgo.Record{Key: []byte("a")})
		p := first.part
		for i, key := range []string{"a", "b", "", "a"} {
			p.add(first.source, &kgo.Record{Key: []byte(key), Offset: int64(i + 1)})
			p.take(upTo(5))
		}
		for _, d := range p.out[:4] { // the receiver hasn't seen the last one yet
			if tt.group(d) == "" || d == first {
				require.False(t, d.Lost())
			}
		}
		require.NoError(t, first.Requeue(t.Context(), errHandler))
		var again []int64
		for d := p.take(upTo(5)); d != nil; d = p.take(upTo(5)) {
			again = append(again, d.offset())
		}
		assert.Equal(t, tt.want, again, name)
	}
}
