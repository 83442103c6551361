package idemamqp

import (
	"bytes"
	"context"
	"log"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// pagedQueue is a dead-letter queue with enough messages for pages. It is read through a proxy.
type pagedQueue struct {
	*queue
	all     []string
	letters *DeadLetters
	proxy   *testproxy.Proxy
	pages   atomic.Int32
}

func newPagedQueue(t *testing.T) *pagedQueue {
	q := newBareQueue(t)
	q.declareWith(q.dead, deadLetterQueueArgs())
	return q.paged(nil)
}

// newRotatingQueue returns a queue that requeues at its end.
func newRotatingQueue(t *testing.T) *pagedQueue {
	q, args := newBareQueue(t), amqp.Table{"x-queue-type": "quorum"}
	if majorVersion(q.conn) >= 4 {
		args["x-delivery-limit"] = -1
	}
	q.declareWith(q.dead, args)
	return q.paged(nil)
}

func (q *queue) paged(body []byte) *pagedQueue {
	proxy, dial := proxied(q)
	p := &pagedQueue{queue: q, all: ids(pagesFrom + 4*pageSize), proxy: proxy, letters: NewDeadLetters(dial, q.dead, q.name, AssumeNoDeliveryLimit())}
	msgs := withIDs(p.all...)
	for i := range msgs {
		msgs[i].Body = body
	}
	q.send("", q.dead, msgs...)
	p.beforeFirstPage(func([]byte) {})
	return p
}

// beforeFirstPage calls f with the first basic.consume, before the broker gets it.
func (q *pagedQueue) beforeFirstPage(f func(request []byte)) {
	q.proxy.SetFilters(func() (requests, responses testproxy.Filter) {
		return func(data []byte) ([]byte, bool) {
			if bytes.Contains(data, []byte{0, 60, 0, 20}) && q.pages.Add(1) == 1 {
				f(data)
			}
			return data, false
		}, func(data []byte) ([]byte, bool) { return data, false }
	})
}

func (q *pagedQueue) scan(ctx context.Context, filter idemdlq.Filter) (listed []string, _ error) {
	for letter, err := range q.letters.List(ctx, filter) {
		if err != nil {
			return listed, err
		}
		listed = append(listed, letter.ID)
	}
	return listed, nil
}

func (q *pagedQueue) listed(limit int) []string {
	q.Helper()
	listed, err := q.scan(q.Context(), idemdlq.Filter{Limit: limit})
	require.NoError(q, err)
	return listed
}

func TestPagesKeepTheOrderAndRemoveOnlyWhatIsSelected(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t).paged(nil)
	q.letters = NewDeadLetters(q.letters.dial, q.dead, q.name) // which finds that the queue keeps its order
	require.Equal(t, q.all, q.listed(0))
	require.Positive(t, q.pages.Swap(0))
	require.Equal(t, q.all[:5], q.listed(5))
	require.Positive(t, q.pages.Load(), "pages also take what the first listing has requeued")

	_, err := q.letters.Discard(t.Context(), idemdlq.Filter{IDs: q.all[105:145], Limit: 40}, nil) // ends within a page
	require.NoError(t, err)
	_, err = q.letters.Redrive(t.Context(), idemdlq.Filter{IDs: q.all[150:190]}, nil)
	require.NoError(t, err)
	q.holds(q.name, 40)
	assert.Equal(t, slices.Concat(q.all[:105], q.all[145:150], q.all[190:]), q.listed(0))
}

func TestAClassicQueueGetsNoPages(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		autoDelete, consumed, exclusive bool
		args                            amqp.Table
	}{
		"auto-delete":              {autoDelete: true},
		"an exclusive consumer":    {consumed: true, exclusive: true},
		"a single active consumer": {consumed: true, args: amqp.Table{"x-single-active-consumer": true}},
	} {
		t.Run(name, func(t *testing.T) {
			bare := newBareQueue(t)
			_, err := bare.QueueDeclare(bare.dead, true, c.autoDelete, false, false, c.args)
			require.NoError(t, err)
			q := bare.paged(nil)
			if c.consumed {
				require.NoError(t, q.Qos(1, 0, false))
				deliveries, err := q.Consume(q.dead, "", false, c.exclusive, false, false, nil)
				require.NoError(t, err)
				testkit.Receive(t, "the first dead letter", deliveries)
				q.all = q.all[1:]
			}
			assert.Equal(t, q.all, q.listed(0))
			assert.Equal(t, q.all, q.listed(0))
			assert.Zero(t, q.pages.Load())
		})
	}
}

func TestLargeBodiesGetNoPages(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	q := newDeclaredQueue(t).paged(make([]byte, maxPagedBody+1))
	assert.Equal(t, q.all, q.listed(0))
	assert.Zero(t, q.pages.Load())
}

func TestALimitHidesNothingInAQueueThatRequeuesAtItsEnd(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	const limit = pagesFrom + pageSize + 10
	for name, filter := range map[string]idemdlq.Filter{
		"alone":            {Limit: limit},
		"with a condition": {Limit: limit, Where: func(idemdlq.Letter) bool { return true }},
	} {
		t.Run(name, func(t *testing.T) {
			q := newRotatingQueue(t)
			_, err := q.scan(t.Context(), filter)
			require.NoError(t, err)
			assert.Equal(t, q.all[limit:limit+1], q.listed(1))
		})
	}
	t.Run("after an earlier listing", func(t *testing.T) {
		q := newRotatingQueue(t)
		q.listed(0)
		arrivals := ids(len(q.all) + 2*pageSize)[len(q.all):]
		q.send("", q.dead, withIDs(arrivals...)...)
		q.listed(1) // reads on to the first arrival
		assert.Equal(t, arrivals[1:2], q.listed(1))
	})
}

func TestARedriveCopiesNoPageThatHasGoneBack(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t).paged(nil)
	var conns []*amqp.Connection // the scan's is the first
	letters := NewDeadLetters(func() (*amqp.Connection, error) {
		conn, err := dial()
		conns = append(conns, conn)
		return conn, err
	}, q.dead, q.name)
	_, err := letters.Redrive(t.Context(), idemdlq.Filter{IDs: q.all[pagesFrom:], Where: func(idemdlq.Letter) bool {
		_ = conns[0].Close()
		return true
	}}, nil)
	require.ErrorIs(t, err, amqp.ErrClosed)
	q.holds(q.dead, len(q.all))
	assert.Zero(t, q.state(q.name).Messages)
}

func TestAPageTakesNothingThatArrivesDuringTheScan(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newPagedQueue(t)
	q.send("", q.dead, withIDs("odd")...)
	var listed []string
	for letter, err := range q.letters.List(t.Context(), idemdlq.Filter{}) {
		require.NoError(t, err)
		if listed = append(listed, letter.ID); len(listed) == 1 {
			q.send("", q.dead, withIDs(ids(2*pageSize)...)...)
		}
	}
	assert.Equal(t, append(q.all, "odd"), listed)
}

func TestAPageEndsWhenAnotherReaderHasEmptiedTheQueue(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newPagedQueue(t)
	var taken testkit.List
	q.beforeFirstPage(func([]byte) {
		for left := uint32(pageSize); left > 10; {
			msg, _, err := q.Get(q.dead, true)
			assert.NoError(t, err)
			taken.Add(msg.MessageId)
			left = msg.MessageCount
		}
	})
	listed := q.listed(0)
	require.NotEmpty(t, taken.Items())
	assert.ElementsMatch(t, q.all, append(taken.Items(), listed...))
	assert.Equal(t, listed, q.listed(0))
}

func TestAFailedPageLosesNothing(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		fault   func(q *pagedQueue, interrupt func(), request []byte)
		text    string
		slow    bool
		inOrder bool
	}{
		"a lost connection": {fault: func(q *pagedQueue, _ func(), _ []byte) { q.proxy.Cut() }},
		// The order is kept only if the broker is quick, which needs luck.
		"an interrupt": {text: "canceled", inOrder: testkit.SlowTier, fault: func(_ *pagedQueue, interrupt func(), _ []byte) { interrupt() }},
		"an interrupt while the broker is paused": {text: "canceled", slow: true, fault: func(q *pagedQueue, interrupt func(), _ []byte) {
			q.proxy.Freeze()
			interrupt()
		}},
		"no deliveries": {text: "delivered nothing for 30s", slow: true, fault: func(q *pagedQueue, _ func(), request []byte) {
			copy(request, bytes.Replace(request, []byte(q.dead), []byte(q.name+".idle"), 1))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if c.slow {
				testkit.Slow(t)
			}
			t.Parallel()
			q := newPagedQueue(t)
			q.declareWith(q.name+".idle", nil)
			defer q.remove(q.name + ".idle")
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			q.beforeFirstPage(func(request []byte) { c.fault(q, interrupt, request) })
			_, err := q.scan(ctx, idemdlq.Filter{})
			require.ErrorContains(t, err, c.text)
			q.proxy.Restore()
			q.holds(q.dead, len(q.all))
			if c.inOrder {
				assert.Equal(t, q.all, q.listed(0))
			}
		})
	}
}

func TestAScanWarnsIfItLosesItsConnectionWithPages(t *testing.T) {
	var logged testkit.Log
	defer log.SetOutput(log.Writer()) // which SetDefault changes too
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logged.Logger())
	const inAPage, beforeANewPage = pagesFrom + 1, pagesFrom + pageSize
	cut := func(q *pagedQueue, _ func()) { q.proxy.Cut() }
	cutAt := func(method ...byte) func(*pagedQueue, func()) {
		return func(q *pagedQueue, _ func()) {
			q.proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, method) }, testproxy.CutRequest)
		}
	}
	for name, c := range map[string]struct {
		after    int // letters
		fault    func(q *pagedQueue, interrupt func())
		warnings int
	}{
		"a cut within a page":              {inAPage, cut, 1},
		"a cut between pages":              {beforeANewPage, cut, 1},
		"a cut before any page":            {1, cut, 0},
		"a cut at the first page's cancel": {1, cutAt(0, 60, 0, 30), 1},
		"a cut during the requeue":         {inAPage, cutAt(0, 60, 0, 120), 1},
		"a page fails on a healthy node":   {inAPage, func(q *pagedQueue, _ func()) { q.remove(q.dead) }, 0},
		"an interrupt on a silent node": {inAPage, func(q *pagedQueue, interrupt func()) {
			testkit.Slow(q)
			q.proxy.Freeze()
			interrupt()
		}, 1},
		"an interrupt": {inAPage, func(_ *pagedQueue, interrupt func()) { interrupt() }, 0},
		"no fault":     {inAPage, func(*pagedQueue, func()) {}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			q := newPagedQueue(t)
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			seen := 0
			for _, err := range q.letters.List(ctx, idemdlq.Filter{}) {
				if seen < c.after {
					require.NoError(t, err)
				}
				if seen++; seen == c.after {
					c.fault(q, interrupt)
				}
			}
			assert.Len(t, logged.Lines("may stay hidden", q.dead), c.warnings)
		})
	}
}

// The broker closes only the channel if a scan outlasts its consumer timeout.
func TestAClosedChannelIsNotTakenForLostLetters(t *testing.T) {
	var logged testkit.Log
	defer log.SetOutput(log.Writer()) // which SetDefault changes too
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logged.Logger())
	q := newDeclaredQueue(t)
	q.send("", q.dead, withIDs("a")...)
	s, err := NewDeadLetters(dial, q.dead, "").openScan(t.Context(), idemdlq.Filter{})
	require.NoError(t, err)
	_, err = s.next(t.Context())
	require.NoError(t, err)
	require.NoError(t, s.channel.Close())
	q.holds(q.dead, 1)
	_ = s.close(t.Context())
	assert.Empty(t, logged.Lines("not reappeared"))
}
