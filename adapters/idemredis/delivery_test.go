package idemredis

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemtest"
)

func TestDelivery(t *testing.T) {
	t.Parallel()
	for name, dead := range map[string]bool{"with dead letters": true, "without dead letters": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] {
				s := newScene(t)
				src := s.source(long)
				hurried(src)
				var delivered []*Delivery
				b := idemtest.Broker[*Delivery]{
					Publish: func(_ testing.TB, id string) { s.publish(id) },
					Next: func(ctx context.Context) (*Delivery, error) {
						d, err := src.next(ctx)
						if err == nil {
							delivered = append(delivered, d)
						}
						return d, err
					},
					TakeBack: func(testing.TB) {
						s.claimElsewhere()
						for _, d := range delivered {
							d.keepUntil(time.Now()) // as if minIdle had passed
						}
					},
				}
				if dead {
					b.DeadLetters = func(testing.TB, int) (ids []string) { return s.deadLetters() }
				} else {
					src.deadLetters = ""
				}
				return b
			})
		})
	}
}

func (s *scene) deadLetters() (ids []string) {
	s.Helper()
	msgs, err := s.rdb.XRange(s.Context(), s.dead(), "-", "+").Result()
	require.NoError(s, err)
	for _, m := range msgs {
		ids = append(ids, m.Values["order"].(string))
	}
	return ids
}
