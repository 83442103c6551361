//go:build go1.25

package sqlcommon

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
)

// These tests have more workers than connections, so messages time out after a wait for one.

func numberOf(d *inboxtest.Delivery) int {
	n, _ := strconv.Atoi(d.ID[1:]) // consume has made the id
	return n
}

func (s *service) numberedInbox(work func(ctx context.Context, n int) error) inboxtest.Handler {
	handle := func(ctx context.Context, d *inboxtest.Delivery) error { return work(ctx, numberOf(d)) }
	return idemstore.Inbox(s, "billing", handle, idemstore.WithInboxLogger(quiet))
}

func TestAConsumerKeepsUpAlthoughSomeMessagesHang(t *testing.T) {
	const messages = 7200 // for two hours
	simulate(t, func(t *testing.T, s *service) {
		s.inOrder = s.seed%2 == 0
		began, waits := time.Now(), make([]time.Duration, messages)
		handle := s.numberedInbox(func(ctx context.Context, n int) error {
			if n%16 == 0 {
				return spend(ctx, forever)
			}
			waits[n] = time.Since(began) - time.Duration(n)*time.Second
			return spend(ctx, 20*time.Millisecond)
		})
		acked, _ := consumer{workers: 16, attempts: 10, gap: time.Second}.consume(messages, forever, handle)
		assert.Equal(t, messages-messages/16, acked)
		assert.Less(t, slices.Max(waits), 30*time.Second)
	})
}

func TestAHangingMessageRunsAtMost15TimesBeyondItsAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &service{limit: NewTxLimit(places), inOrder: true}
		runs := make([]int, 200)
		handle := s.numberedInbox(func(ctx context.Context, n int) error {
			runs[n]++
			return spend(ctx, forever)
		})
		_, dead := consumer{workers: 64, attempts: 10}.consume(len(runs), forever, handle)
		assert.Equal(t, len(runs), dead)
		assert.LessOrEqual(t, slices.Max(runs), 25)
	})
}

// All messages seem to hang here, but none may be blamed for it, since none succeeds.
func TestALockWithoutALockTimeoutCostsNoMessage(t *testing.T) {
	simulate(t, func(t *testing.T, s *service) {
		s.inOrder = true
		for _, lock := range []time.Duration{5 * time.Minute, 9 * time.Minute} {
			unlocked := time.Now().Add(lock)
			s.clients.Go(func() { s.arrive(0.5, lock, func(float64) { s.request(2*patience, time.Until(unlocked)) }) })
			acked, _ := consume(16, time.Hour, s.inbox(func(ctx context.Context) error { return spend(ctx, time.Until(unlocked)) }))
			s.clients.Wait()
			assert.Equal(t, 16, acked, lock)
		}
	})
}

// The backlog makes each run of the hanging message late, but those runs still add up to its attempts.
func TestAHangingMessageSoonFreesItsGroup(t *testing.T) {
	const groups, hanging = 32, 40
	byNumber := func(d *inboxtest.Delivery) string { return strconv.Itoa(numberOf(d) % groups) }
	simulate(t, func(t *testing.T, s *service) {
		var blocked, freed time.Time
		_, dead := consumer{workers: 16, attempts: 3, group: byNumber}.consume(1500, forever, s.numberedInbox(func(ctx context.Context, n int) error {
			switch n {
			case hanging:
				if blocked.IsZero() {
					blocked = time.Now()
				}
				return spend(ctx, forever)
			case hanging + groups:
				freed = time.Now()
			}
			return spend(ctx, 2*time.Second)
		}))
		assert.Equal(t, 1, dead)
		assert.WithinRange(t, freed, blocked, blocked.Add(78*time.Second))
	})
}
