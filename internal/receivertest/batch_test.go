//go:build go1.25

package receivertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// batchScene consumes the messages 0 to n-1 with a Batch, and allows each one attempt.
type batchScene struct {
	Receiver[*delivery]
	deliveries []*delivery
	log        bytes.Buffer

	mu    sync.Mutex
	calls [][]string
	began []time.Time // of each call
}

// callTime is how long each call of the handler takes, before it does what the test says.
const callTime = 10 * time.Millisecond

func newBatchScene(n int, opts BatchOptions, handle func(ctx context.Context, ids []string) error) *batchScene {
	s := new(batchScene)
	for i := range n {
		s.deliveries = append(s.deliveries, &delivery{diary: new(diary), id: IDAt(strconv.Itoa(i), "orders")})
	}
	s.MaxAttempts = 1
	s.Logger = slog.New(slog.NewTextHandler(&s.log, nil))
	s.Handle = Batch(func(ctx context.Context, batch []*delivery) error {
		var ids []string
		for _, d := range batch {
			ids = append(ids, d.id.ID)
		}
		s.mu.Lock()
		s.calls, s.began = append(s.calls, ids), append(s.began, time.Now())
		s.mu.Unlock()
		time.Sleep(callTime)
		return handle(ctx, ids)
	}, opts)
	return s
}

// consume delivers the messages in order, without any time passing. So message 0 runs alone.
func (s *batchScene) consume(ctx context.Context, t *testing.T, workers int) {
	rest := s.deliveries
	require.NoError(t, s.Consume(ctx, workers, func(context.Context) (*delivery, error) {
		time.Sleep(time.Nanosecond) // until the message before is gathered
		if len(rest) == 0 {
			return nil, io.EOF
		}
		d := rest[0]
		rest = rest[1:]
		return d, nil
	}))
}

func (s *batchScene) settledAs(outcome Outcome) (ids []string) {
	for _, d := range s.deliveries {
		if d.Settled() == outcome {
			ids = append(ids, d.id.ID)
		}
	}
	return ids
}

func (s *batchScene) sizes() (sizes []int) {
	for _, call := range s.calls {
		sizes = append(sizes, len(call))
	}
	return sizes
}

func succeed(context.Context, []string) error { return nil }

func TestABatchStartsAtOnceOrWhenFullOrAfterAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var mu sync.Mutex
		var starts []time.Duration
		s := newBatchScene(6, BatchOptions{Size: 3}, func(context.Context, []string) error {
			mu.Lock()
			starts = append(starts, (time.Since(began) - callTime).Round(time.Millisecond))
			mu.Unlock()
			time.Sleep(time.Second)
			return nil
		})
		s.consume(t.Context(), t, 6)
		require.Equal(t, [][]string{{"0"}, {"1", "2", "3"}, {"4", "5"}}, s.calls)
		require.Equal(t, []time.Duration{0, 0, 50 * time.Millisecond}, starts)
		require.Len(t, s.settledAs(Ack), 6)
		require.Empty(t, s.log.String())
	})
}

func TestConcurrencyBoundsBatchesAndRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		running, most := map[bool]int{}, map[bool]int{}
		count := func(retry bool, n int) {
			mu.Lock()
			defer mu.Unlock()
			running[retry] += n
			most[retry] = max(most[retry], running[retry])
		}
		var seen sync.Map
		s := newBatchScene(40, BatchOptions{Size: 2, Concurrency: 3}, func(_ context.Context, ids []string) error {
			var retry bool
			for _, id := range ids {
				_, retry = seen.LoadOrStore(id, true)
			}
			count(retry, 1)
			defer count(retry, -1)
			time.Sleep(time.Second)
			if retry {
				return nil
			}
			return Transient(errBroken)
		})
		s.consume(t.Context(), t, 40)
		require.Equal(t, map[bool]int{false: 3, true: 3}, most)
		require.Len(t, s.settledAs(Ack), 40)
	})
}

type nilError struct{ cause error }

func (e *nilError) Error() string { return "nil" }
func (e *nilError) Unwrap() error { return e.cause }

func TestOnlyThePoisonOfABatchFails(t *testing.T) {
	for name, c := range map[string]struct {
		fail func() error
		want Outcome
	}{
		"an error":         {func() error { return errBroken }, Reject},
		"a panic":          {func() error { panic("bug") }, Reject},
		"Goexit":           {func() error { runtime.Goexit(); return nil }, Reject},
		"a nil pointer":    {func() error { return (*nilError)(nil) }, Reject},
		"Reject":           {func() error { return WithOutcome(errBroken, Reject) }, Reject},
		"transient Reject": {func() error { return Transient(WithOutcome(errBroken, Reject)) }, Reject},
		"Requeue":          {func() error { return WithOutcome(errBroken, Requeue) }, Requeue},
		"ErrDuplicate":     {func() error { return ErrDuplicate }, Ack},
		"wrapped results":  {func() error { return fmt.Errorf("commit: %w", make(BatchErrors, 8)) }, Reject},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var handled []string
				s := newBatchScene(9, BatchOptions{Size: 8}, func(_ context.Context, ids []string) error {
					if slices.Contains(ids, "3") {
						return c.fail()
					}
					handled = append(handled, ids...)
					return nil
				})
				s.consume(t.Context(), t, 9)
				require.Equal(t, []string{"0", "1", "2", "4", "5", "6", "7", "8"}, handled)
				require.Equal(t, []int{1, 8, 4, 2, 2, 1, 1, 4}, s.sizes())
				require.Equal(t, c.want, s.deliveries[3].Settled())
				require.Subset(t, s.settledAs(Ack), handled)
				require.Contains(t, s.log.String(), "a batch failed, and is split")
			})
		})
	}
}

func TestAPanicOfABatchIsLoggedWithItsStack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(1, BatchOptions{Size: 1}, func(context.Context, []string) error { panic("bug") })
		s.consume(t.Context(), t, 1)
		require.Regexp(t, `ERROR msg="idem: the handler panicked" panic=bug stack=.*batch_test.go`, s.log.String())
	})
}

// arrivingAfter holds each delivery back until its delay has passed, counted from now. It is for
// synctest, where the sleep takes no real time.
func arrivingAfter(handle func(context.Context, *delivery) error, deliveries []*delivery, delays ...time.Duration) func(context.Context, *delivery) error {
	start := time.Now()
	return func(ctx context.Context, d *delivery) error {
		time.Sleep(delays[slices.Index(deliveries, d)] - time.Since(start))
		return handle(ctx, d)
	}
}

func TestAPartialBatchWaitsForTheWorkersOfACallThatHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(4, BatchOptions{Size: 2, Concurrency: 2}, func(context.Context, []string) error {
			time.Sleep(time.Second) // so that message 2 finds both calls running
			return nil
		})
		const firstCallEnds = time.Second + callTime
		s.Handle = arrivingAfter(s.Handle, s.deliveries, 0, time.Millisecond, 100*time.Millisecond, firstCallEnds+time.Millisecond)
		s.consume(t.Context(), t, 4)
		require.Equal(t, [][]string{{"0"}, {"1"}, {"2", "3"}}, s.calls)
	})
}

func TestBatchErrorsGiveEachMessageItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(5, BatchOptions{Size: 4}, func(_ context.Context, ids []string) error {
			if len(ids) == 1 {
				return nil
			}
			return BatchErrors{nil, errBroken, WithOutcome(nil, Requeue), Transient(errBroken)}
		})
		s.consume(t.Context(), t, 5)
		require.Equal(t, [][]string{{"0"}, {"1", "2", "3", "4"}, {"4"}}, s.calls)
		require.Equal(t, []string{"0", "1", "4"}, s.settledAs(Ack))
		require.Equal(t, []string{"2"}, s.settledAs(Reject))
		require.Equal(t, []string{"3"}, s.settledAs(Requeue))
	})
}

func TestASortedBatchGivesNoMessageTheResultOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(5, BatchOptions{}, succeed)
		s.Handle = Batch(func(_ context.Context, batch []*delivery) error {
			time.Sleep(callTime)
			slices.Reverse(batch)
			results := make(BatchErrors, len(batch))
			if i := slices.Index(batch, s.deliveries[1]); i >= 0 {
				results[i] = errBroken
			}
			return results
		}, BatchOptions{Size: 4})
		s.consume(t.Context(), t, 5)
		require.Equal(t, []string{"1"}, s.settledAs(Reject))
		require.Len(t, s.settledAs(Ack), 4)
		require.Contains(t, s.log.String(), "the handler has reordered its batch")
	})
}

func TestBatchErrorsOfTheWrongLengthAckNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(4, BatchOptions{Size: 3}, func(_ context.Context, ids []string) error {
			return make(BatchErrors, len(ids)-1)
		})
		s.consume(t.Context(), t, 4)
		require.Len(t, s.settledAs(Reject), 4)
		require.Equal(t, []int{1, 3, 1, 1, 1}, s.sizes())
		require.Contains(t, s.log.String(), "BatchErrors has 2 results, must have 3")
	})
}

func TestErrOfBatchErrorsIsNilIfNoneHasFailed(t *testing.T) {
	require.NoError(t, BatchErrors{nil, nil}.Err())
	require.Equal(t, BatchErrors{nil, errBroken}, BatchErrors{nil, errBroken}.Err())
}

func TestBatchErrorsNameTheFirstFailure(t *testing.T) {
	err := BatchErrors{nil, errBroken, io.EOF}
	require.EqualError(t, err, "2 of 3 messages failed, the first with: broken")
	require.ErrorIs(t, err, io.EOF)
	require.EqualError(t, make(BatchErrors, 2), "none of 2 messages failed")
}

func TestAnInvalidBatchAcksAndRejectsNothing(t *testing.T) {
	handle := func(context.Context, []*delivery) error { return nil }
	for want, receive := range map[string]func(context.Context, *delivery) error{
		"BatchOptions.Size is -1, must be at least 0":        Batch(handle, BatchOptions{Size: -1}),
		"BatchOptions.Concurrency is -2, must be at least 0": Batch(handle, BatchOptions{Concurrency: -2}),
		"the handler of a batch is nil":                      Batch[*delivery](nil, BatchOptions{}),
	} {
		err := receive(t.Context(), new(delivery))
		require.ErrorContains(t, err, want)
		require.ErrorIs(t, err, ErrInvalidOption)
		require.True(t, IsTransient(err))
	}
}

func TestOnlyTheMessagesThatHangAreRejected(t *testing.T) {
	for name, fail := range map[string]func(n int, err error) error{
		"an error":    func(_ int, err error) error { return err },
		"Reject":      func(_ int, err error) error { return WithOutcome(err, Reject) },
		"BatchErrors": func(n int, err error) error { return slices.Repeat(BatchErrors{WithOutcome(err, Reject)}, n) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// So many hang that the retries wait for each other.
				hangs := func(id string) bool { n, _ := strconv.Atoi(id); return n%2 == 1 }
				s := newBatchScene(60, BatchOptions{Size: 10, Concurrency: 2}, func(ctx context.Context, ids []string) error {
					if slices.ContainsFunc(ids, hangs) {
						<-ctx.Done()
					}
					if ctx.Err() != nil {
						return fail(len(ids), ctx.Err())
					}
					return nil
				})
				s.Timeout = 10 * time.Second
				s.HoldTimeout = time.Hour
				s.consume(t.Context(), t, 60)
				for _, d := range s.deliveries {
					require.Equal(t, map[bool]Outcome{true: Reject, false: Ack}[hangs(d.id.ID)], d.Settled(), d.id.ID)
				}
				batched := slices.Concat(slices.DeleteFunc(s.calls, func(ids []string) bool { return len(ids) == 1 })...)
				require.Len(t, slices.Compact(slices.Sorted(slices.Values(batched))), len(batched), "after a timeout, retries run alone")
			})
		})
	}
}

func TestAMessageThatHasWaitedUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(3, BatchOptions{Size: 1, Concurrency: 1}, func(ctx context.Context, _ []string) error {
			time.Sleep(6 * time.Second)
			return ctx.Err()
		})
		s.Timeout = 10 * time.Second
		s.consume(t.Context(), t, 3)
		require.Len(t, s.settledAs(Ack), 3)
		require.Len(t, s.calls, 3, "the second has waited for 6 seconds, and has the whole Timeout")
		require.Contains(t, s.log.String(), "has waited too long", "the third")
	})
}

func TestTheTimeAddedForAWaitEndsWithTheDeliveryOrItsConsumer(t *testing.T) {
	const end = 12 * time.Second // past the Timeout, and within the time added
	receiveBoth := func(ctx context.Context, s *batchScene) {
		ctx, cancel := context.WithTimeout(ctx, end)
		defer cancel()
		go func() { _ = s.Receive(ctx, s.deliveries[0]) }()
		synctest.Wait()
		_ = s.Receive(ctx, s.deliveries[1])
	}
	for name, receive := range map[string]func(context.Context, *testing.T, *batchScene){
		"a loss": func(ctx context.Context, t *testing.T, s *batchScene) {
			time.AfterFunc(end, s.deliveries[1].lose)
			s.consume(ctx, t, 2)
		},
		"Drain": func(ctx context.Context, t *testing.T, s *batchScene) {
			ctx, cancel := context.WithTimeout(ctx, end-s.Drain)
			defer cancel()
			s.consume(ctx, t, 2)
		},
		"the deadline of Receive": func(ctx context.Context, _ *testing.T, s *batchScene) {
			receiveBoth(ctx, s)
		},
		"the deadline of Receive, without a Timeout": func(ctx context.Context, _ *testing.T, s *batchScene) {
			s.Timeout = 0
			receiveBoth(ctx, s)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			s := newBatchScene(2, BatchOptions{Size: 1, Concurrency: 1}, func(ctx context.Context, ids []string) error {
				if ids[0] == "0" {
					time.Sleep(8 * time.Second)
					return nil
				}
				<-ctx.Done()
				return ctx.Err()
			})
			s.Timeout, s.Drain = 10*time.Second, 5*time.Second
			receive(t.Context(), t, s)
			require.InDelta(t, end, time.Since(began), float64(110*time.Millisecond), name)
			require.Len(t, s.calls, 2, name)
			require.Empty(t, s.settledAs(Reject), name)
		})
	}
}

// gather passes messages to a Handle while its first call is running. Each result tells when it came.
func gather(s *batchScene, contexts ...context.Context) (results []error, after []time.Duration) {
	results, after = make([]error, len(contexts)), make([]time.Duration, len(contexts))
	began := time.Now()
	var runs sync.WaitGroup
	for i, ctx := range contexts {
		runs.Go(func() {
			results[i] = s.Handle(ctx, s.deliveries[i])
			after[i] = time.Since(began)
		})
		synctest.Wait()
	}
	runs.Wait()
	return results, after
}

func TestABatchWarnsOfATenantInItsContext(t *testing.T) {
	type tenantKey struct{}
	type traceKey struct{}
	for warnings, tenants := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			s := newBatchScene(9, BatchOptions{Size: 4}, func(ctx context.Context, _ []string) error {
				_, _ = ctx.Value(traceKey{}), ctx.Value(tenantKey{})
				return nil
			})
			batch := s.Handle
			s.Handle = func(ctx context.Context, d *delivery) error {
				return batch(context.WithValue(context.WithValue(ctx, traceKey{}, d), tenantKey{}, slices.Index(s.deliveries, d)%tenants), d)
			}
			s.consume(t.Context(), t, 16)
			require.Equal(t, warnings, strings.Count(s.log.String(), "level=WARN"))
			require.Equal(t, warnings, strings.Count(s.log.String(), "tenantKey"))
		})
	}
}

func TestABatchBehindTwoCallsOfConsumeWarnsOfNoTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(8, BatchOptions{Size: 8, Concurrency: 1}, succeed)
		s.Timeout = time.Minute
		other := newBatchScene(8, BatchOptions{}, nil)
		other.Handle, other.Timeout, other.Logger = s.Handle, s.Timeout, s.Logger
		var consumers sync.WaitGroup
		consumers.Go(func() { other.consume(t.Context(), t, 8) })
		s.consume(t.Context(), t, 8)
		consumers.Wait()
		require.NotContains(t, s.log.String(), "level=WARN")
	})
}

func TestABatchEndsWithAnyMemberAndKeepsAllUntilItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		revoked, revoke := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, revoke)
		s := newBatchScene(3, BatchOptions{Size: 2}, func(ctx context.Context, ids []string) error {
			if len(ids) > 1 {
				<-ctx.Done()
				time.Sleep(time.Second)
			}
			return ctx.Err()
		})
		results, after := gather(s, t.Context(), t.Context(), revoked)
		require.Equal(t, []time.Duration{callTime, 2 * time.Second, 2 * time.Second}, after)
		for _, err := range results[1:] {
			require.ErrorIs(t, err, context.Canceled)
			require.True(t, IsTransient(err))
		}
	})
}

func TestABatchHasTheEarliestDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limited, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		s := newBatchScene(3, BatchOptions{Size: 2}, func(ctx context.Context, _ []string) error {
			if _, ok := ctx.Deadline(); ok {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		results, after := gather(s, t.Context(), t.Context(), limited)
		require.Equal(t, time.Second, after[1])
		require.ErrorIs(t, results[1], context.DeadlineExceeded)
	})
}

func TestAGatheredMessageLeavesWhenItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		revoked, revoke := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, revoke)
		s := newBatchScene(2, BatchOptions{Concurrency: 1}, func(context.Context, []string) error {
			time.Sleep(time.Hour)
			return nil
		})
		results, after := gather(s, t.Context(), revoked)
		require.Equal(t, time.Second, after[1])
		require.True(t, IsTransient(results[1]))
		require.Equal(t, [][]string{{"0"}}, s.calls)
	})
}

func TestLostAndSettledMessagesAreLeftOutOfEachCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *batchScene
		s = newBatchScene(7, BatchOptions{Size: 7}, func(ctx context.Context, ids []string) error {
			switch len(ids) {
			case 1:
				s.deliveries[1].lose()
				return s.deliveries[2].Ack(ctx)
			case 4:
				s.deliveries[6].lose()
				return errors.Join(s.deliveries[3].Ack(ctx), WithOutcome(nil, Postpone))
			}
			return nil
		})
		results, _ := gather(s, slices.Repeat([]context.Context{t.Context()}, 7)...)
		require.Equal(t, [][]string{{"0"}, {"3", "4", "5", "6"}, {"4"}, {"5"}}, s.calls)
		require.True(t, IsTransient(results[1]))
		require.Equal(t, Postpone, outcomeOf(results[3]), "or the guard would skip the postponed message")
		require.True(t, IsTransient(results[6]))
	})
}

func TestAStopLetsGatheredMessagesRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		s := newBatchScene(5, BatchOptions{Size: 5}, func(ctx context.Context, _ []string) error {
			stop()
			return ctx.Err()
		})
		s.consume(ctx, t, 5)
		require.Len(t, s.settledAs(Ack), 5)
	})
}

func TestABatchKeepsTheOrderOfAGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(6, BatchOptions{Size: 6}, succeed)
		for i, d := range s.deliveries {
			d.group = strconv.Itoa(i / 3)
		}
		s.consume(t.Context(), t, 6)
		callOf := func(id int) int {
			return slices.IndexFunc(s.calls, func(ids []string) bool { return slices.Contains(ids, strconv.Itoa(id)) })
		}
		require.IsIncreasing(t, []int{callOf(0), callOf(1), callOf(2)})
		require.IsIncreasing(t, []int{callOf(3), callOf(4), callOf(5)})
	})
}

func TestTooFewWorkersForABatchAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(3, BatchOptions{}, succeed)
		s.consume(t.Context(), t, 16)
		require.Regexp(t, `^\S+ level=WARN msg="idem: too few workers to fill a batch" workers=16 size=100 [^\n]*\n$`, s.log.String())
	})
}
