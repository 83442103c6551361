//go:build go1.25

package sqlcommon

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

func TestCallIsAbandonedAndMayPanicLater(t *testing.T) {
	var logs testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logs.Logger())
	synctest.Test(t, func(t *testing.T) {
		start, wake := time.Now(), make(chan struct{})
		_, err := Call(t.Context(), DefaultTimeout, func(context.Context) (int, error) { <-wake; panic("late") })
		assert.ErrorIs(t, err, ErrNoResponse)
		assert.ErrorIs(t, err, ErrAbandoned)
		assert.Equal(t, 30*time.Second+abandonAfter, time.Since(start))
		close(wake)
		synctest.Wait()
		assert.Contains(t, logs.String(), "panic=late")
	})
}

func TestCallThatHeedsItsContextKeepsItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		n, err := Call(ctx, DefaultTimeout, func(ctx context.Context) (int, error) {
			cancel()
			time.Sleep(time.Millisecond)
			return 1, ctx.Err()
		})
		assert.Equal(t, 1, n)
		assert.Equal(t, context.Canceled, err)
	})
}

func TestCallPanicsInItsCaller(t *testing.T) {
	call := func(context.Context) (int, error) { panic("bug") }
	assert.PanicsWithValue(t, "bug", func() { _, _ = Call(t.Context(), DefaultTimeout, call) })
	_, err := Call(t.Context(), Timeout(-time.Second), call)
	assert.ErrorIs(t, err, idem.ErrInvalidOption)
	assert.ErrorContains(t, err, "-1s")
}

func TestRetryStaleEndsOnAServerThatStaysReadOnly(t *testing.T) {
	tries, readOnly := 0, errors.New("Error 1290 (HY000): The MySQL server is running with the --read-only option")
	assert.Equal(t, readOnly, RetryStale(func() int { return 3 }, func() error { tries++; return readOnly }))
	assert.Equal(t, 5, tries)
}

type stateError string

func (e stateError) Error() string    { return string(e) }
func (e stateError) SQLState() string { return string(e) }

func TestWhichErrorsOfACommitProveARollback(t *testing.T) {
	for state, refused := range map[stateError]bool{
		"23505": true, "25P03": true, "40001": true, "U0001": true,
		"08P01": false, "40003": false, "57P01": false, "XX000": false, "": false,
	} {
		assert.Equal(t, refused, IsCommitRefused(state), state)
	}
}
