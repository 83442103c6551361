package idemstore_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"math/big"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

var refundClaim = idemstore.Claim{ID: idemstore.NewID("refund"), Fingerprint: idemstore.NewFingerprint(1)}

// onceReturning calls Once with a function that returns value.
func onceReturning[T any](r idemstore.Runner, c idemstore.Claim, value T) (result T, ran bool, err error) {
	result, err = idemstore.Once(context.Background(), r, c, time.Hour, func(context.Context) (T, error) {
		ran = true
		return value, nil
	})
	return result, ran, err
}

type panicsInJSON struct{}

func (panicsInJSON) MarshalJSON() ([]byte, error) { panic("bug") }

type panicsInDecoding struct{}

func (*panicsInDecoding) UnmarshalJSON([]byte) error { panic("bug") }

func TestOnceWithAResultThatCannotBeEncoded(t *testing.T) {
	for _, value := range []any{math.Inf(1), panicsInJSON{}} {
		runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
		got, _, err := onceReturning(runner, refundClaim, value)
		assert.ErrorIs(t, err, idemstore.ErrNoResult)
		assert.Equal(t, value, got)
		_, ran, err := onceReturning(runner, refundClaim, value)
		assert.ErrorIs(t, err, idemstore.ErrNoResult)
		assert.False(t, ran)
	}
}

func TestOnceWithAResultOfAnotherType(t *testing.T) {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	_, _, err := onceReturning(runner, refundClaim, "r1")
	require.NoError(t, err)
	_, ran, err := onceReturning(runner, refundClaim, 1)
	assert.ErrorIs(t, err, idemstore.ErrNoResult)
	assert.False(t, ran)
	_, ran, err = onceReturning(runner, refundClaim, panicsInDecoding{})
	assert.ErrorIs(t, err, idemstore.ErrNoResult)
	assert.False(t, ran)

	rec, _, err := runner.Store.Lookup(t.Context(), refundClaim.ID)
	require.NoError(t, err)
	assert.Equal(t, `"r1"`, string(rec.Result), "later releases must read this")
}

func TestOnceErrors(t *testing.T) {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	_, _, err := onceReturning(runner, idemstore.Claim{}, 1)
	assert.ErrorContains(t, err, "zero ID")
	_, _, err = onceReturning(nil, refundClaim, 1)
	assert.ErrorContains(t, err, "is nil")
	_, err = idemstore.Once[int](t.Context(), runner, refundClaim, time.Hour, nil)
	assert.ErrorContains(t, err, "the function of Once is nil")

	_, err = idemstore.Once(t.Context(), runner, refundClaim, time.Hour, func(context.Context) (int, error) {
		_, _, err := onceReturning(runner, refundClaim, 2)
		assert.ErrorIs(t, err, idemstore.ErrRunning)
		return 1, nil
	})
	require.NoError(t, err)
	_, _, err = onceReturning(runner, idemstore.Claim{ID: refundClaim.ID, Fingerprint: idemstore.NewFingerprint(1, nil)}, 2)
	assert.ErrorIs(t, err, idemstore.ErrMismatch)

	for commitErr, want := range map[error]int{idemstore.ErrUnknown: 0, idemstore.ErrLost: 1} {
		got, _, err := onceReturning(failsAfterWork{commitErr}, refundClaim, 1)
		assert.ErrorIs(t, err, commitErr)
		assert.Equal(t, want, got)
	}
}

func TestOnceTellsAnOutageFromOtherErrors(t *testing.T) {
	_, _, err := onceReturning(&scriptedRunner{errDown}, refundClaim, 1)
	assert.ErrorIs(t, err, idemstore.ErrUnavailable)
	assert.ErrorIs(t, err, errDown)

	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	_, err = idemstore.Once(t.Context(), runner, refundClaim, time.Hour, func(context.Context) (int, error) {
		_, _, err := onceReturning(runner, refundClaim, 2)
		assert.Equal(t, idemstore.ErrRunning, err)
		return 0, errWork
	})
	assert.Equal(t, errWork, err)

	_, err = idemstore.Once(t.Context(), runner, refundClaim, 0, fails)
	assert.ErrorContains(t, err, "keep is 0s")
	assert.NotErrorIs(t, err, idemstore.ErrUnavailable)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = idemstore.Once(ctx, runner, refundClaim, time.Hour, fails)
	assert.Equal(t, context.Canceled, err)
}

func TestOnceWarnsOfAResultThatCannotBeReplayed(t *testing.T) {
	type refund struct{ Delay fmt.Stringer }
	var logs testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logs.Logger())
	idemstore.ForgetWarnings()
	for i, value := range []refund{{}, {time.Second}, {time.Minute}} {
		got, _, err := onceReturning(&idemstore.ClaimFirst{Store: idemstore.NewMemory()}, refundClaim, value)
		require.NoError(t, err)
		assert.Equal(t, value, got)
		assert.Equal(t, min(i, 1), strings.Count(logs.String(), "can't be decoded"))
	}
}

type money struct{ cents int64 }

// oneWay is written as a number, and read back as 0.
type oneWay int

func (*oneWay) UnmarshalJSON([]byte) error { return nil }

// warnsOf reports whether Once warns that it would replay another value. It may warn only once.
func warnsOf[T any](t *testing.T, value T) bool {
	var logs testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logs.Logger())
	idemstore.ForgetWarnings()
	for range 2 {
		_, _, err := onceReturning(&idemstore.ClaimFirst{Store: idemstore.NewMemory()}, refundClaim, value)
		require.NoError(t, err)
	}
	require.LessOrEqual(t, len(logs.Lines("WARN")), 1)
	return len(logs.Lines("another value")) == 1
}

func TestOnceWarnsOfAResultThatIsReplayedAsAnotherValue(t *testing.T) {
	type base struct{ ID string }
	type receipt struct {
		base
		*url.Values
		At     time.Time
		Total  big.Int
		Lines  []money `json:",omitempty"`
		Secret string  `json:"-"`
		Next   *receipt
		_      int
	}
	assert.True(t, warnsOf(t, money{5}))
	assert.True(t, warnsOf(t, &receipt{Next: &receipt{Lines: []money{{5}}}}))
	assert.True(t, warnsOf(t, receipt{Secret: "s"}))
	assert.True(t, warnsOf(t, map[string]any{"total": money{5}}))
	assert.True(t, warnsOf(t, map[string]any{"id": int64(712345678901234567)}))
	assert.True(t, warnsOf(t, "\xff"))
	assert.True(t, warnsOf(t, oneWay(5)))
	type Order struct{ Parent *Order }
	cycle := new(Order)
	cycle.Parent = cycle
	assert.True(t, warnsOf(t, struct {
		Order
		ParentID string `json:"Parent"` // hides the cycle from JSON
	}{Order: *cycle}))

	assert.False(t, warnsOf(t, receipt{base: base{"r1"}, At: time.Now(), Total: *big.NewInt(5), Lines: []money{}}))
	assert.False(t, warnsOf(t, map[string]any{"n": 5, "f": float32(0.1), "at": time.Now(), "nil": nil, "pair": struct{ B, A int }{1, 2}}))
	assert.False(t, warnsOf(t, map[string]int64{"id": 712345678901234567}))
	assert.False(t, warnsOf(t, []byte{0xff}))
	assert.False(t, warnsOf(t, (*receipt)(nil)))
	assert.False(t, warnsOf(t, struct{ Name, sizeCache string }{"a protobuf message", "5"}))
}

type appended struct{ text string }

func (a appended) AppendText(b []byte) ([]byte, error) { return append(b, a.text...), nil }

func (a *appended) UnmarshalJSON(b []byte) error {
	a.text = strings.Trim(string(b), `"`)
	return nil
}

func TestOnceWarnsOfAResultWithAppendTextOnlyIfThisGoIgnoresIt(t *testing.T) {
	stored, err := json.Marshal(appended{"5"}) //nolint:staticcheck // Go 1.27 calls AppendText
	require.NoError(t, err)
	assert.Equal(t, string(stored) == "{}", warnsOf(t, appended{"5"}))
}
