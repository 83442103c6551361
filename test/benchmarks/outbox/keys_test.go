package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// withoutRuns yields one message of a key for each fetch.
type withoutRuns struct{ idemoutbox.Store }

func (s withoutRuns) Fetch(ctx context.Context, scan idemoutbox.Scan) (idemoutbox.Page, error) {
	scan.Focus = nil
	return s.Store.Fetch(ctx, scan)
}

// BenchmarkRuns alternates between a store that yields runs of a key, and one that doesn't.
func BenchmarkRuns(b *testing.B) {
	compare := func(b *testing.B, drain func(*system, int) drained) {
		s := newSystem(b)
		var with, without drained
		for range testkit.Rounds(b) {
			s.relayed = s.outbox
			with.add(drain(s, scaled(20_000)))
			s.relayed = withoutRuns{s.outbox}
			without.add(drain(s, scaled(20_000)))
		}
		b.ReportMetric(with.rate(), "msgs/s")
		b.ReportMetric(with.rate()/without.rate(), "x-without-runs")
	}
	b.Run("zipf", func(b *testing.B) { compare(b, (*system).drainZipf) })
	b.Run("even", func(b *testing.B) { compare(b, (*system).drain) })
}

// BenchmarkOneKeyBeside alternates between a key that is alone, and one under a burden.
func BenchmarkOneKeyBeside(b *testing.B) {
	n := scaled(oneKeyBacklog)
	compare := func(b *testing.B, drain func(*system) drained) {
		s := newSystem(b)
		var alone, burdened drained
		for range testkit.Rounds(b) {
			alone.add(s.drainOneKey(n))
			burdened.add(drain(s))
		}
		b.ReportMetric(burdened.rate(), "msgs/s")
		b.ReportMetric(burdened.rate()/alone.rate(), "x-alone")
	}
	b.Run("failing", func(b *testing.B) {
		compare(b, func(s *system) drained {
			s.enqueueFailing(scaled(20_000), 1)
			return s.drainOneKey(n)
		})
	})
	b.Run("snapshot", func(b *testing.B) {
		compare(b, func(s *system) drained {
			defer s.openSnapshot()()
			s.enqueue(scaled(100_000), func(i int) idemoutbox.Message {
				return idemoutbox.Message{Topic: s.name, Key: fmt.Sprint(i % keys), Body: body}
			})
			s.exec("DELETE FROM idem_outbox")
			return s.drainOneKey(n)
		})
	})
}

// BenchmarkFirstRetry measures from a message's one failure to its second attempt, while
// 200,000 others keep failing.
func BenchmarkFirstRetry(b *testing.B) {
	s := newSystem(b)
	s.enqueueFailing(scaled(200_000), 0)
	publisher := idemamqp.NewPublisher(dial, "")
	attempts := make(chan time.Time, 2)
	var count atomic.Int32
	failOnce := func(ctx context.Context, msgs []idemoutbox.Message) []error {
		if slices.ContainsFunc(msgs, func(m idemoutbox.Message) bool { return m.Topic == s.name }) {
			attempts <- time.Now()
			if count.Add(1)%2 == 1 {
				return slices.Repeat([]error{errors.New("the broker is busy")}, len(msgs))
			}
		}
		return publisher.Publish(ctx, msgs)
	}
	relay := &idemoutbox.Relay{Store: s.outbox, Publisher: idemoutbox.PublisherFunc(failOnce), Logger: slog.New(slog.DiscardHandler)}
	done := make(chan error)
	go func() { done <- relay.Run(b.Context()) }()
	b.Cleanup(func() {
		require.NoError(b, <-done)
		_ = publisher.Close()
	})

	var total time.Duration
	for b.Loop() {
		for range scaled(10) {
			s.enqueue(1, func(int) idemoutbox.Message { return idemoutbox.Message{Topic: s.name, Body: body} })
			failed := <-attempts
			total += (<-attempts).Sub(failed)
		}
	}
	b.ReportMetric(total.Seconds()*1000/float64(b.N*scaled(10)), "mean-ms")
}

// enqueueFailing adds n keys whose queue is missing, as they are after a minute of failures: each
// is retried every 10 seconds, and has some messages waiting.
func (s *system) enqueueFailing(n, waiting int) {
	message := func(i int) idemoutbox.Message {
		return idemoutbox.Message{Topic: s.name + ".missing", Key: fmt.Sprint(i % n), Body: body}
	}
	s.enqueue(n, message)
	s.enqueue(n*waiting, message)
	s.exec(fmt.Sprintf(`UPDATE idem_outbox SET state = 'retrying', attempts = 10, retry_at = now() + random() * interval '10 s'
		WHERE seq < (SELECT min(seq) FROM idem_outbox) + %d`, n))
}
