package idemnats

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAnIdleConsumerIsCheckedRarely(t *testing.T) {
	for name, test := range map[string]struct {
		setUp func(*watcher)
		want  time.Duration
	}{
		"idle":               {func(*watcher) {}, 20 * time.Second},
		"busy":               {func(w *watcher) { w.source.held.Add(1) }, 2 * time.Second},
		"down":               {func(w *watcher) { w.down = true }, 2 * time.Second},
		"a fetch has failed": {func(w *watcher) { w.source.requestCheck() }, 2 * time.Second},
		"a message arrives":  {func(w *watcher) { time.AfterFunc(7*time.Second, w.source.requestCheck) }, 7 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, start := &watcher{source: &source{checkDue: make(chan struct{}, 1)}}, time.Now()
			test.setUp(w)
			require.True(t, w.awaitCheck(t.Context()))
			require.Equal(t, test.want, time.Since(start), name)
		})
	}
}

func TestAConsumerIsIdleAgainAfterItsMessages(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	s := q.source()
	q.publish("a")
	d := q.next(s)
	require.EqualValues(t, 1, s.held.Load())
	require.Len(t, s.checkDue, 1)
	require.NoError(t, (&Receiver{Handle: succeed}).Receive(t.Context(), d))
	require.Zero(t, s.held.Load())
}

func TestAFailedFetchAsksForACheck(t *testing.T) {
	t.Parallel()
	s := newQueue(t).source()
	s.conn.Close()
	<-s.idle
	s.fetch(pullRequest{Batch: 1})
	require.Len(t, s.checkDue, 1)
}
