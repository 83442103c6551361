package idemstore

import (
	"context"
	"fmt"
	"time"
)

// warnInterval bounds the rate of warnings that an outage would repeat for each claim.
const warnInterval = 30 * time.Second

// storeCall is one call of a [Store].
type storeCall func(context.Context) error

// callDetached makes a call that has the values of ctx, but doesn't end with it. If it did, a
// shutdown would lose completions and look like a failure of the store. A panic of the store
// becomes an error, since in the background it would end the process.
func callDetached(ctx context.Context, timeout time.Duration, call storeCall) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("idemstore: the store panicked: %v", v)
		}
	}()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return call(ctx)
}
