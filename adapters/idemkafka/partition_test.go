package idemkafka

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

var aTopic = [16]byte{1}

// assign returns a partition that has come with this commit, and the records with these
// offsets, of leader epoch 1.
func assign(p *partition, commit *progress, offsets ...int64) *partition {
	p.assignment = assignment{}
	if commit == nil {
		p.begin(aTopic, offsets[0], -1, "")
	} else {
		p.begin(aTopic, offsets[0], commit.end(), commit.metadata(maxMetadata))
	}
	fetch(p, 1, offsets...)
	return p
}

func fetch(p *partition, epoch int32, offsets ...int64) {
	for _, offset := range offsets {
		p.add(nil, &kgo.Record{Offset: offset, LeaderEpoch: epoch})
	}
}

func upTo(records int) share {
	return share{records: records, bytes: minShareBytes, metadata: maxMetadata}
}

// takeAll hands out what there is.
func takeAll(p *partition, records int) (offsets []int64, deliveries map[int64]*Delivery) {
	deliveries = make(map[int64]*Delivery)
	for d := p.take(upTo(records)); d != nil; d = p.take(upTo(records)) {
		offsets = append(offsets, d.offset())
		deliveries[d.offset()] = d
	}
	return offsets, deliveries
}

func TestAShareBoundsTheUnsettledRecords(t *testing.T) {
	p := assign(&partition{}, nil, 0, 1, 2, 3, 4, 5, 6, 7)
	offsets, out := takeAll(p, 3)
	require.Equal(t, []int64{0, 1, 2}, offsets)
	assert.True(t, p.isBlocked(upTo(3)))
	p.settle(out[1])
	p.settle(out[2])
	offsets, _ = takeAll(p, 3)
	assert.Equal(t, []int64{3, 4}, offsets, "0 isn't settled")
	assert.Zero(t, p.end())
	p.settle(out[0])
	assert.Equal(t, int64(3), p.end())
	offsets, _ = takeAll(p, 3)
	assert.Equal(t, []int64{5}, offsets)
}

// Whichever records stay unsettled, the next owner gets exactly those and the ones not handed out.
func TestAPartitionStopsBeforeItsMetadataOverflows(t *testing.T) {
	all := make([]int64, 20_000)
	for i := range all {
		all[i] = int64(i)
	}
	for _, oneIn := range []int{2, 3, 12, 50, 1000} {
		random := rand.New(rand.NewPCG(1, uint64(oneIn)))
		p, settled := assign(&partition{}, nil, all...), make(map[int64]bool)
		for d := p.take(upTo(5000)); d != nil; d = p.take(upTo(5000)) {
			switch {
			case random.IntN(10) == 0:
				p.takeBack(d)
			case random.IntN(oneIn) > 0:
				p.settle(d)
				settled[d.offset()] = true
			}
		}
		assert.True(t, len(p.queue) == 0 || len(p.out) > 300, "one in %d: stopped by %d records", oneIn, len(p.out))

		next := assign(&partition{}, &p.progress, all[p.end():]...)
		for d := next.take(upTo(1)); d != nil; d = next.take(upTo(1)) {
			require.False(t, settled[d.offset()], "one in %d: offset %d came again", oneIn, d.offset())
			next.settle(d)
			settled[d.offset()] = true
		}
		assert.Len(t, settled, len(all))
		assert.EqualValues(t, len(all), next.end())
		assert.Zero(t, next.outBytes+next.queuedBytes)
	}
}

func TestAtMostAMebibyteIsHandedOut(t *testing.T) {
	p := assign(&partition{}, nil, 0)
	for i := range int64(5) {
		p.add(nil, &kgo.Record{Offset: 1 + i, Value: make([]byte, minShareBytes/3)})
	}
	offsets, out := takeAll(p, 1000)
	require.Equal(t, []int64{0, 1, 2}, offsets)
	p.settle(out[0])
	assert.Nil(t, p.take(upTo(1000)))
	p.settle(out[1])
	assert.Equal(t, int64(3), p.take(upTo(1000)).offset())

	p = assign(&partition{}, nil, 0)
	p.settle(p.take(upTo(1000)))
	p.add(nil, &kgo.Record{Offset: 1, Value: make([]byte, 2*minShareBytes)})
	assert.NotNil(t, p.take(upTo(1000)), "a larger record goes alone")
}

func TestGapsCountAsSettledWithTheNextRecord(t *testing.T) {
	p := assign(&partition{}, &progress{logID{aTopic, 1}, offsets{{0, 3}}}, 5, 9, 20)
	_, out := takeAll(p, 10)
	p.settle(out[9])
	assert.Equal(t, offsets{{0, 5}, {6, 10}}, p.settled)
	p.settle(out[5])
	assert.Equal(t, int64(10), p.end())
	p.settle(out[20])
	assert.Equal(t, offsets{{0, 21}}, p.settled)
}

func TestANewOwnerLeavesOutWhatIsSettled(t *testing.T) {
	p := assign(&partition{}, nil, 0, 1, 2, 3, 4)
	_, out := takeAll(p, 10)
	p.settle(out[1])
	p.settle(out[3])
	next := assign(&partition{}, &p.progress, 0, 1, 2, 3, 4, 5)
	offsets, _ := takeAll(next, 10)
	assert.Equal(t, []int64{0, 2, 4, 5}, offsets)
}

func TestWhatWasSettledWhileThePartitionWasAwayIsLeftOut(t *testing.T) {
	p := assign(&partition{}, nil, 0, 1, 2)
	_, out := takeAll(p, 10)
	commit := progress{p.log, offsets{{0, 0}}}
	p.assignment = assignment{}
	p.settle(out[1])
	offsets, _ := takeAll(assign(p, &commit, 0, 1, 2), 10)
	assert.Equal(t, []int64{0, 2}, offsets)
}

func TestWhatIsRememberedEndsWithTheLog(t *testing.T) {
	old := progress{logID{aTopic, 1}, offsets{{0, 1}, {2, 9}}}
	all := []int64{1, 2, 3}
	for name, tt := range map[string]struct {
		commit *progress
		epoch  int32
		want   []int64
	}{
		"the same log":                  {&old, 1, []int64{1}},
		"the group was set back":        {nil, 1, all},
		"the topic was made anew":       {&progress{logID{[16]byte{2}, 1}, old.settled}, 1, all},
		"an unclean election cut it":    {&old, 2, all},
		"another owner has seen a cut":  {&progress{logID{aTopic, 2}, offsets{{0, 1}}}, 2, all},
		"another owner has settled two": {&progress{logID{aTopic, 2}, offsets{{0, 1}, {2, 3}}}, 2, []int64{1, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			p := &partition{progress: progress{old.log, append(offsets(nil), old.settled...)}}
			if tt.commit == nil {
				p.begin(aTopic, 1, 1, "")
			} else {
				p.begin(aTopic, 1, 1, tt.commit.metadata(maxMetadata))
			}
			fetch(p, tt.epoch, all...)
			got, _ := takeAll(p, 10)
			assert.Equal(t, tt.want, got)
		})
	}
}

// Record 50 fails while 51 to 199 finish. Then an election cuts the log at 100.
func TestRecordsAfterACutRun(t *testing.T) {
	for name, cutAt := range map[string]int64{"in the middle": 100, "at the start": 0} {
		t.Run(name, func(t *testing.T) {
			p := assign(&partition{}, &progress{logID{aTopic, 1}, offsets{{0, 50}, {51, 200}}}, 50, 51)
			p.settle(p.take(upTo(10)))
			require.EqualValues(t, 200, p.end())
			p.changed = false
			fetch(p, 2, cutAt, cutAt+1)
			got, _ := takeAll(p, 10)
			assert.Equal(t, []int64{cutAt, cutAt + 1}, got)
			assert.Equal(t, cutAt, p.end())
			assert.True(t, p.hasChanges())
		})
	}
}

func TestACutTakesTheRecordsThatTheLogHasLost(t *testing.T) {
	s, err := newSource(nil, nil)
	require.NoError(t, err)
	s.committing = true // it has no client
	p := assign(&partition{}, nil, 0, 1, 2, 3, 4, 5)
	_, out := takeAll(p, 4)
	p.takeBack(out[3])
	assert.Equal(t, warnLogCut, s.add(p, aTopic, []*kgo.Record{{Offset: 2, LeaderEpoch: 2}, {Offset: 3, LeaderEpoch: 2}}))
	require.NoError(t, s.err)
	assert.GreaterOrEqual(t, p.index(out[1]), 0, "the log still has it")
	out[2].source = s
	require.ErrorIs(t, out[2].Ack(t.Context()), errLost)
	again, fresh := takeAll(p, 10)
	assert.Equal(t, []int64{2, 3}, again)
	for _, d := range []*Delivery{out[0], out[1], fresh[2], fresh[3]} {
		p.settle(d)
	}
	assert.Equal(t, offsets{{0, 4}}, p.settled)
	assert.Zero(t, p.outBytes+p.queuedBytes+p.requeued)
}

func TestACutAfterAMarkerLeavesNoGap(t *testing.T) {
	for _, handedOut := range []int{2, 4} {
		p := assign(&partition{}, nil, 0, 1, 3, 4)
		_, out := takeAll(p, handedOut)
		fetch(p, 2, 3, 4)
		_, fresh := takeAll(p, 10)
		for _, d := range []*Delivery{out[0], out[1], fresh[3], fresh[4]} {
			p.settle(d)
		}
		assert.Equal(t, offsets{{0, 5}}, p.settled)
	}
}

func TestACommitBehindTheEndOfTheLogIsVoid(t *testing.T) {
	commit := progress{logID{aTopic, 1}, offsets{{0, 8}, {9, 10}}}
	p := assign(&partition{}, &commit, 4, 5)
	assert.Equal(t, int64(6), p.next)
	assert.Equal(t, offsets{{0, 4}}, p.settled)
}

func TestARequeuedRecordComesBeforeTheLaterOnesOfItsGroup(t *testing.T) {
	p := assign(&partition{}, nil, 0, 1, 2, 3, 4, 5)
	_, out := takeAll(p, 5)
	for offset, d := range out {
		d.group = []string{"even", "odd"}[offset%2]
	}
	p.settle(out[0])
	p.takeBack(out[1])
	assert.Equal(t, -1, p.index(out[1]))
	assert.Equal(t, -1, p.index(out[3]), "it would run before 1")
	assert.GreaterOrEqual(t, p.index(out[2]), 0, "it may be running")
	again, _ := takeAll(p, 5)
	assert.Equal(t, []int64{1, 3, 5}, again)
}

func TestAllRecordsCanBeRequeuedInAnyOrder(t *testing.T) {
	all := []int64{0, 1, 2, 3, 4}
	p := assign(&partition{}, nil, all...)
	for _, order := range [][]int64{{0, 4, 2, 1, 3}, {4, 3, 2, 1, 0}, all} {
		offsets, out := takeAll(p, 5)
		require.Equal(t, all, offsets)
		for _, offset := range order {
			p.takeBack(out[offset])
		}
	}
}
