package simulation

import (
	"hash/crc32"
	"math"
	"math/rand/v2"
	"time"
)

// dice make the random choices of one part of a world. Each part has its own, so that the order of
// goroutines changes as little as possible.
type dice struct{ *rand.Rand }

func (w *world) diceFor(part string) dice {
	return dice{rand.New(rand.NewPCG(w.seed, uint64(crc32.ChecksumIEEE([]byte(part)))))}
}

func (d dice) percent(n int) bool { return d.IntN(100) < n }

// within returns a duration below limit.
func (d dice) within(limit time.Duration) time.Duration { return time.Duration(d.Int64N(int64(limit))) }

// span returns a duration from low to high, with each order of magnitude equally likely.
func (d dice) span(low, high time.Duration) time.Duration {
	factor := math.Pow(float64(high)/float64(low), d.Float64())
	return time.Duration(float64(low) * factor).Truncate(time.Millisecond)
}

// oneOf picks a value. One that is given twice is twice as likely.
func oneOf[T any](d dice, values ...T) T { return values[d.IntN(len(values))] }

// someOf picks at least one value. A seed with few kinds of faults has more of each, which finds
// what takes several of a kind.
func someOf[T any](d dice, values ...T) []T {
	some := []T{oneOf(d, values...)}
	for _, v := range values {
		if d.percent(40) {
			some = append(some, v)
		}
	}
	return some
}
