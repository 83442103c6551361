package dynamostore

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/idem-go/idem/internal/backoff"
)

// isThrottled reports whether DynamoDB has throttled a request as a whole.
func isThrottled(err error) bool {
	_, ok := retry.DefaultThrottleErrorCodes[errorCode(err)]
	return ok
}

// throttlePause grows to a good part of a second, since DynamoDB grants capacity by the second.
func throttlePause(attempt int) time.Duration {
	longest := backoff.Exponential(attempt, 50*time.Millisecond, time.Second)
	return longest - rand.N(longest*4/5)
}

type repeatsEndKey struct{}

// repeatingUntil makes this package repeat the throttled requests of ctx, in place of the SDK. It does so
// only until end, though a request may last longer. The SDK knows no such end, and gives up when the
// client's quota of retries is used up, as it soon is on a busy table.
func repeatingUntil(ctx context.Context, end time.Time) context.Context {
	return context.WithValue(ctx, repeatsEndKey{}, end)
}

// whileThrottled repeats call until it isn't throttled, or the repeats of ctx end.
func whileThrottled[T any](ctx context.Context, call func() (T, error)) (T, error) {
	end, _ := ctx.Value(repeatsEndKey{}).(time.Time)
	for attempt := 1; ; attempt++ {
		result, err := call()
		if pause := throttlePause(attempt); !isThrottled(err) || pause > time.Until(end) || !backoff.Sleep(ctx, pause) {
			return result, err
		}
	}
}

// retriesOf returns the option that each request of ctx needs.
func retriesOf(ctx context.Context) func(*dynamodb.Options) {
	return func(o *dynamodb.Options) {
		if end, ok := ctx.Value(repeatsEndKey{}).(time.Time); ok {
			o.Retryer = unlessThrottled{o.Retryer, end}
		}
	}
}

// unlessThrottled retries like the client's own Retryer, but not a throttled request.
type unlessThrottled struct {
	aws.Retryer
	end time.Time
}

func (r unlessThrottled) IsErrorRetryable(err error) bool {
	return !isThrottled(err) && r.Retryer.IsErrorRetryable(err)
}

// GetAttemptToken lets the SDK's adaptive mode pace the requests, until the repeats end.
func (r unlessThrottled) GetAttemptToken(ctx context.Context) (func(error) error, error) {
	if pacer, ok := r.Retryer.(aws.RetryerV2); ok && time.Now().Before(r.end) {
		paced, cancel := context.WithDeadline(ctx, r.end)
		defer cancel()
		if release, err := pacer.GetAttemptToken(paced); paced.Err() == nil {
			return release, err
		}
	}
	return r.GetInitialToken(), nil
}
