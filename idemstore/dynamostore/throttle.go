package dynamostore

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"

	"github.com/idem-go/idem/internal/backoff"
)

// isThrottled reports whether DynamoDB has throttled a request as a whole. The SDK retries that a few
// times, but only while the client's quota of retries lasts, which a busy table soon uses up.
func isThrottled(err error) bool {
	_, ok := retry.DefaultThrottleErrorCodes[errorCode(err)]
	return ok
}

// throttlePause is a good part of a second, since DynamoDB grants capacity by the second.
func throttlePause() time.Duration { return 200*time.Millisecond + rand.N(800*time.Millisecond) }

// whileThrottled repeats call until it isn't throttled, or ctx ends.
func whileThrottled(ctx context.Context, call func() (bool, error)) (bool, error) {
	for {
		if ok, err := call(); !isThrottled(err) || !backoff.Sleep(ctx, throttlePause()) {
			return ok, err
		}
	}
}

// unlessThrottled retries like the client's own Retryer, but doesn't wait for throttling to end.
type unlessThrottled struct{ aws.Retryer }

func (r unlessThrottled) IsErrorRetryable(err error) bool {
	return !isThrottled(err) && r.Retryer.IsErrorRetryable(err)
}
