package idemredis

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/testkit"
)

var errRejected = idem.WithOutcome(errHandler, idem.Reject)

func (s *scene) redrive(want int) {
	s.Helper()
	moved, err := Redrive(s.Context(), s.rdb, s.dead(), s.stream)
	require.NoError(s, err)
	require.Equal(s, want, moved)
}

func (s *scene) trim() { assert.NoError(s, s.rdb.XTrimMaxLen(s.Context(), s.stream, 0).Err()) }

func TestFieldsSurviveManyRedrives(t *testing.T) {
	s := newScene(t)
	fields := []string{"order", "a", "item", "2", "amount", "\xff\x00", "item", "1"}
	firstID := adapter.EncodeFirstID(s.add(fields...), s.stream, []byte("6:amount2:\xff\x004:item1:15:order1:a"))
	redriven := slices.Concat(fields, []string{"idem-first-id", firstID})
	src := s.source(long)
	for _, want := range [][]string{fields, redriven, redriven} {
		d := s.next(src, "a")
		stored, err := d.storedEntry(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, stored.fields)
		require.NoError(t, d.Reject(t.Context(), errHandler))
		s.redrive(1)
	}
	s.redrive(0)
}

func TestADeletedEntryIsStillHandled(t *testing.T) {
	t.Parallel()
	deleteStream := func(s *scene) { assert.NoError(s, s.rdb.Del(s.Context(), s.stream).Err()) }
	for name, test := range map[string]struct {
		remove  func(*scene)
		extends bool
		failure error
	}{
		"an extension finds it trimmed": {(*scene).trim, true, errHandler},
		"a requeue finds it trimmed":    {(*scene).trim, false, idem.WithOutcome(errHandler, idem.Requeue)},
		"its stream is deleted":         {deleteStream, true, errHandler},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newScene(t)
			s.publish("a")
			var logs testkit.Log
			r := &Receiver{Logger: logs.Logger(), Handle: func(ctx context.Context, d *Delivery) error {
				if d.Last() {
					return nil
				}
				test.remove(s)
				if test.extends {
					d.keepUntil(time.Now().Add(long / 2)) // so that it is due
					d.Extend(ctx)
				}
				return test.failure
			}}
			stop := s.consume(r, s.source(long))
			testkit.Eventually(s, "the message is handled", func() bool { return !r.Status().LastSuccess.IsZero() })
			stop()
			require.Len(t, logs.Lines("WARN", "kept in memory"), 1)
			require.Empty(t, logs.Lines("ERROR"))
		})
	}
}

func TestAStopDoesNotLoseADeletedEntrySilently(t *testing.T) {
	for text, dead := range map[string][]string{"is now a dead letter": {"a"}, "is lost": nil} {
		s := newScene(t)
		entryID := s.add("order", "a")
		var logs testkit.Log
		r := &Receiver{Logger: logs.Logger(), Handle: func(context.Context, *Delivery) error { return errHandler }}
		src := s.source(long)
		if dead == nil {
			src.deadLetters = ""
		}
		stop := s.consume(r, src)
		testkit.Eventually(s, "the message fails", func() bool { return r.Status().BackingOff == 1 })
		s.trim()
		stop()
		require.Equal(t, dead, s.deadLetters())
		require.Len(t, logs.Lines("ERROR", text, entryID), 1)
	}
}

func FuzzParseEntry(f *testing.F) {
	f.Add(`["1-0", ["a", "b"], 2]`)
	f.Add(`["1-0", ["a"]]`)
	f.Add(`["1-0", null]`)
	f.Fuzz(func(t *testing.T, response string) {
		var item any
		if json.Unmarshal([]byte(response), &item) != nil {
			return
		}
		if e, ok := parseEntry(item); ok {
			require.Equal(t, e.message(), entryOf(e.message()).message())
		}
	})
}
