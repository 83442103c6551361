//go:build go1.25

package dynamostore_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/dynamostore"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/mototest"
	"github.com/idem-go/idem/internal/testkit"
)

var (
	throttled  = mototest.Canceled("None", "ThrottlingError")
	exceeded   = mototest.Canceled("ProvisionedThroughputExceeded", "None")
	overloaded = mototest.Refusal("ProvisionedThroughputExceededException", "")
	conflicted = mototest.Canceled("TransactionConflict", "None")
	unmet      = mototest.Canceled("ConditionalCheckFailed", "None")
)

func (a *app) setReruns(n int) {
	a.Store = dynamostore.New(a.client, a.claims, dynamostore.WithReruns(n))
}

func (a *app) setHook(hook mototest.Hook) { a.hook.Store(&hook) }

func (a *app) testRefusals(t *testing.T) {
	const succeeds, transient, fails, always = "succeeds", "transient", "fails", 1000
	for i, c := range []struct {
		refusal      mototest.Response
		times        int32
		reruns, runs int
		want         string
	}{
		{throttled, 5, 0, 1, succeeds},
		{exceeded, 5, 2, 1, succeeds},
		{throttled, always, 2, 1, transient},
		{overloaded, always, 2, 1, transient},
		{conflicted, 3, 0, 1, succeeds},
		{conflicted, always, 0, 1, transient},
		{conflicted, 13, 2, 2, succeeds},
		{conflicted, always, 2, 3, transient},
		{unmet, 1, 0, 1, fails},
		{unmet, 2, 2, 3, succeeds},
		{unmet, always, 2, 3, fails},
		{mototest.Canceled("ConditionalCheckFailed", "ThrottlingError"), 1, 0, 1, fails},
		{mototest.Canceled("ValidationError", "None"), 1, 2, 1, fails},
		{mototest.Canceled("None", "ConditionalCheckFailed"), 1, 2, 1, transient},
		{unmet, 0, -1, 0, fails},
	} {
		a.setReruns(c.reruns)
		a.on(commit, c.times, func(func() mototest.Response) mototest.Response { return c.refusal })
		runs, before, began := 0, a.payments(), time.Now()
		result, err := idemstore.Once(t.Context(), a.InTx(), claimOf(fmt.Sprint(i)), time.Hour, func(ctx context.Context) (int, error) {
			runs++
			return runs, dynamostore.Write(ctx, a.payment())
		})
		require.Equal(t, c.want == succeeds, err == nil, "%v: %v", c, err)
		assert.Equal(t, c.want == transient, idem.IsTransient(err), "%v: %v", c, err)
		assert.Equal(t, c.runs, runs, c)
		assert.LessOrEqual(t, time.Since(began), 10*time.Second, c)
		rec, found, _ := a.Lookup(t.Context(), claimOf(fmt.Sprint(i)).ID)
		if assert.Equal(t, err == nil, found, "a failure releases the claim: %v", c); found {
			assert.Equal(t, []any{before + 1, runs, fmt.Sprint(runs)}, []any{a.payments(), result, string(rec.Result)}, "only the last run counts")
		}
	}
	assert.ErrorIs(t, a.Check(t.Context()), idem.ErrInvalidOption)
}

// deliver plays SQS under Lambda, with five deliveries for each message. It returns the number of dead letters.
func deliver(messages, workers int, handle func(message int) error) int {
	var dead atomic.Int32
	var running sync.WaitGroup
	busy := make(chan struct{}, workers)
	for message := range messages {
		running.Go(func() {
			for range 5 {
				busy <- struct{}{}
				err := handle(message)
				<-busy
				if err == nil {
					return
				}
				time.Sleep(30 * time.Second) // the visibility timeout
			}
			dead.Add(1)
		})
	}
	running.Wait()
	return int(dead.Load())
}

func (a *app) testThrottledTable(t *testing.T) {
	messages, workers, perSecond := testkit.ByTier(40, 40, 3000), testkit.ByTier(20, 20, 200), testkit.ByTier(4, 4, 100)
	var stores []*dynamostore.Store // moto copies a table for each transaction, so many small ones share the capacity
	for range messages / 20 {
		stores = append(stores, dynamostore.New(a.client, a.create(testkit.Name(), "id", "expiration")))
	}
	a.setHook(mototest.Throttle(perSecond))
	began := time.Now()
	dead := deliver(messages, workers, func(message int) error {
		_, err := idemstore.Do(t.Context(), stores[message/20].InTx(), "billing", idem.ID(fmt.Sprint(message)), func(ctx context.Context) error {
			return dynamostore.Write(ctx, a.payment())
		})
		return err
	})
	t.Logf("%d messages took %v", messages, time.Since(began))
	assert.Zero(t, dead)
	assert.Equal(t, messages, a.payments())
}

// pacer counts requests and holds them back. It stands in for the SDK's adaptive mode, which spins in
// simulated time, since its last wait rounds to zero.
type pacer struct {
	aws.NopRetryer
	wait     time.Duration
	requests int
}

func (p *pacer) GetAttemptToken(ctx context.Context) (func(error) error, error) {
	p.requests++
	if p.wait > 0 && !backoff.Sleep(ctx, p.wait) {
		return nil, ctx.Err()
	}
	return p.GetInitialToken(), nil
}

// Each request is throttled three times, and the SDK doesn't retry, as when its quota is used up.
func (a *app) testThrottledSteps(t *testing.T) {
	var paced pacer
	client := dynamodb.New(a.client.Options(), func(o *dynamodb.Options) { o.Retryer = &paced })
	runner := dynamostore.New(client, a.claims, dynamostore.WithReruns(1)).InTx()
	requests, commits := 0, map[string]bool{}
	a.setHook(func(action, body string, send func() mototest.Response) mototest.Response {
		if action == commit {
			var request struct{ ClientRequestToken string }
			assert.NoError(t, json.Unmarshal([]byte(body), &request))
			commits[request.ClientRequestToken] = true
		}
		switch requests++; {
		case requests%4 != 0:
			return overloaded
		case action == commit && len(commits) == 1:
			return unmet
		}
		return send()
	})
	for _, isDuplicate := range []bool{false, true} {
		began := time.Now()
		rec, err := runner.Run(t.Context(), claimOf("k"), time.Hour, a.pay)
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 2*time.Second, "the first pauses are short")
		assert.Equal(t, isDuplicate, rec != nil)
	}
	assert.Len(t, commits, 2, "the repeats of a run's commit have one ClientRequestToken")
	for range 2 {
		_, err := runner.Run(t.Context(), claimOf("k2"), time.Hour, func(context.Context) ([]byte, error) { return nil, assert.AnError })
		require.ErrorIs(t, err, assert.AnError, "a failure releases the claim")
	}
	for range 2 {
		_, err := runner.Run(t.Context(), claimOf("k2"), time.Hour, func(context.Context) ([]byte, error) { return make([]byte, 400<<10), nil })
		require.NoError(t, err, "a result in parts")
	}
	assert.Equal(t, requests, paced.requests)

	a.refuse("PutItem", overloaded)
	began := time.Now()
	_, err := runner.Run(t.Context(), claimOf("other"), time.Hour, a.pay)
	require.ErrorAs(t, err, new(*types.ProvisionedThroughputExceededException))
	assert.InDelta(t, 9, time.Since(began).Seconds(), 1, "10 seconds, less a pause that would outlast them")
}

func (a *app) testThrottledCheck(t *testing.T) {
	for _, code := range []string{"ThrottlingException", "ProvisionedThroughputExceededException", "RequestLimitExceeded"} {
		a.setHook(func(string, string, func() mototest.Response) mototest.Response { return mototest.Refusal(code, "") })
		began := time.Now()
		assert.NoError(t, a.Check(t.Context()))
		assert.Zero(t, time.Since(began), code)
	}
	a.on("DescribeTable", 1, func(func() mototest.Response) mototest.Response { return mototest.Response{} })
	assert.NoError(t, a.Check(t.Context()), "other errors are still retried")
}

// The README's wiring gets ten messages at once, and then six requests for the last five credits.
func (a *app) testOneAccount(t *testing.T) {
	a.openAccount("15")
	var committing atomic.Bool
	a.setHook(func(action, _ string, send func() mototest.Response) mototest.Response {
		if action == commit {
			if committing.Swap(true) {
				return conflicted
			}
			defer committing.Store(false)
		}
		time.Sleep(5 * time.Millisecond)
		return send()
	})
	a.setReruns(12)
	deliver(10, 10, func(message int) error {
		_, err := idemstore.Do(t.Context(), a.InTx(), "billing", idem.ID(fmt.Sprint(message)), func(ctx context.Context) error {
			return spendCredit(ctx, a.client, "ada")
		})
		assert.NoError(t, err, "one delivery is enough")
		return err
	})
	assert.Equal(t, "5", a.credits())

	handler, err := payments(t.Context(), a.client, func(*http.Request) string { return "ada" })
	require.NoError(t, err)
	statuses := make([]int, 6)
	deliver(6, 6, func(i int) error {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", fmt.Sprint("key-", i))
		handler.ServeHTTP(w, r)
		statuses[i] = w.Code
		return nil
	})
	assert.ElementsMatch(t, []int{201, 201, 201, 201, 201, 402}, statuses)
	assert.Equal(t, "0", a.credits())
}

// Each run, commit and pause is shorter than the time between renewals, and together they outlast many leases.
func (a *app) testClaimIsRenewed(t *testing.T) {
	a.setReruns(3)
	var commits atomic.Int32
	var committing atomic.Bool
	a.setHook(func(action, _ string, send func() mototest.Response) mototest.Response {
		if action != commit {
			assert.False(t, action == "PutItem" && committing.Load(), "a renewal would conflict with the commit")
			return send()
		}
		committing.Store(true)
		defer committing.Store(false)
		time.Sleep(3 * time.Second)
		_, found, _ := a.Lookup(t.Context(), claimOf("k").ID)
		assert.True(t, found, "the claim has ended")
		switch n := commits.Add(1); {
		case n%3 != 0:
			return throttled
		case n < 12:
			return unmet
		}
		return send()
	})
	_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		time.Sleep(4900 * time.Millisecond)
		return a.pay(ctx)
	})
	require.NoError(t, err)
	assert.Equal(t, 1, a.payments())
}

// The SDK sends a commit twice, and is told that its condition has failed. The other copy is committed
// before the rerun, or arrives during it.
func (a *app) testCopyOfALostRace(t *testing.T) {
	a.setReruns(12)
	for name, wantRuns := range map[string]int{"early": 1, "late": 2} {
		var copyOfCommit func() mototest.Response
		a.on(commit, 2, func(send func() mototest.Response) mototest.Response {
			if copyOfCommit == nil {
				copyOfCommit = send
				return mototest.Response{}
			}
			if name == "early" {
				copyOfCommit()
			}
			return unmet
		})
		runs, before := 0, a.payments()
		rec, err := a.run(name, func(ctx context.Context) ([]byte, error) {
			if runs++; runs == 2 {
				assert.Contains(t, copyOfCommit().Body, "ConditionalCheckFailed", name)
			}
			return a.pay(ctx)
		})
		require.NoError(t, err, name)
		assert.Nil(t, rec, name)
		assert.Equal(t, wantRuns, runs, name)
		assert.Equal(t, before+1, a.payments(), name)
	}
}

func (a *app) testDeadlineInAPause(t *testing.T) {
	a.setReruns(100)
	for _, refusal := range []mototest.Response{throttled, unmet} {
		a.refuse(commit, refusal)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		began := time.Now()
		_, err := a.InTx().Run(ctx, claimOf("k"), time.Hour, a.pay)
		cancel()
		require.ErrorAs(t, err, new(*types.TransactionCanceledException))
		assert.Equal(t, time.Second, time.Since(began))
	}
}

// From the work on, each request is throttled: the renewal, a result's parts, the commit, the release and the look-up.
func (a *app) testThrottledToTheDeadline(t *testing.T) {
	for i, work := range []struct {
		size  int
		takes time.Duration
	}{
		{0, 6 * time.Second},
		{400 << 10, 6 * time.Second},
		{0, 4990 * time.Millisecond}, // the renewal is due in the commit's first pause
	} {
		a.hook.Store(nil)
		ctx, cancel := context.WithTimeout(t.Context(), 9*time.Second)
		began := time.Now()
		_, err := a.InTx().Run(ctx, claimOf(fmt.Sprint(i)), time.Hour, func(context.Context) ([]byte, error) {
			a.setHook(func(string, string, func() mototest.Response) mototest.Response { return overloaded })
			time.Sleep(work.takes) // the work, in simulated time
			return make([]byte, work.size), nil
		})
		cancel()
		assert.True(t, idem.IsTransient(err), err)
		assert.LessOrEqual(t, time.Since(began), 9*time.Second)
	}
}

func (a *app) testPacedToTheDeadline(t *testing.T) {
	client := dynamodb.New(a.client.Options(), func(o *dynamodb.Options) { o.Retryer = &pacer{wait: 2 * time.Second} })
	a.Store = dynamostore.New(client, a.claims)
	a.testThrottledToTheDeadline(t)
}

// The claim is written, though its response is an error, and the SDK's retry is throttled. So are the first commits.
func (a *app) testThrottledRetries(t *testing.T) {
	var requests int
	a.setHook(func(_, _ string, send func() mototest.Response) mototest.Response {
		time.Sleep(time.Millisecond)
		switch requests++; requests {
		case 1:
			send()
			return mototest.Response{Status: http.StatusInternalServerError}
		case 2, 4, 5:
			return overloaded
		}
		return send()
	})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	_, err := a.InTx().Run(ctx, claimOf("k"), time.Hour, func(ctx context.Context) ([]byte, error) {
		defer hangUp()
		return a.pay(ctx)
	})
	require.NoError(t, err)
	assert.Equal(t, 1, a.payments())
}

// A handler outlasts Receiver.Timeout, and then each step is throttled three times.
func (a *app) testThrottledAfterTheTimeout(t *testing.T) {
	for step, c := range map[string]struct {
		result error
		takes  time.Duration
	}{
		commit:       {nil, 2 * time.Second},
		"DeleteItem": {assert.AnError, 2 * time.Second}, // the release
		"PutItem":    {nil, 19 * time.Second},           // the renewal
	} {
		a.hook.Store(nil)
		var runErr error
		r := idem.Receiver[*idem.AutoAck[string]]{Timeout: time.Second, Handle: func(ctx context.Context, _ *idem.AutoAck[string]) error {
			_, runErr = a.InTx().Run(ctx, claimOf(step), time.Hour, func(ctx context.Context) ([]byte, error) {
				a.on(step, 3, func(func() mototest.Response) mototest.Response { return overloaded })
				time.Sleep(c.takes) // the work, in simulated time
				_, held, _ := a.Lookup(t.Context(), claimOf(step).ID)
				assert.True(t, held, step)
				return nil, cmp.Or(dynamostore.Write(ctx, a.payment()), c.result)
			})
			return nil
		}}
		require.NoError(t, r.Receive(t.Context(), idem.NewAutoAck(step, idem.ID)))
		assert.Equal(t, c.result, runErr, step)
		_, found, _ := a.Lookup(t.Context(), claimOf(step).ID)
		assert.Equal(t, c.result == nil, found, step)
	}
}

// As under Lambda, the Receiver's caller has a deadline, and the table stays throttled.
func (a *app) testThrottledToTheCallersDeadline(t *testing.T) {
	r := idem.Receiver[*idem.AutoAck[string]]{Timeout: time.Second}
	r.Handle = idemstore.Inbox(a.InTx(), "billing", func(ctx context.Context, _ *idem.AutoAck[string]) error {
		a.setHook(func(string, string, func() mototest.Response) mototest.Response { return overloaded })
		time.Sleep(6 * time.Second) // the work, in simulated time
		return dynamostore.Write(ctx, a.payment())
	})
	ctx, cancel := context.WithTimeout(t.Context(), 9*time.Second)
	defer cancel()
	began := time.Now()
	require.Error(t, r.Receive(ctx, idem.NewAutoAck("m", idem.ID)))
	assert.LessOrEqual(t, time.Since(began), 9*time.Second)
}
