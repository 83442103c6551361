//go:build go1.25

package idemstore_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func doesNothing(context.Context) error { return nil }

func memoryRunner() *idemstore.ClaimFirst { return &idemstore.ClaimFirst{Store: idemstore.NewMemory()} }

func amount(cents string) idemstore.Fingerprint { return idemstore.NewFingerprint(1, []byte(cents)) }

func TestDoReturnsNilForAFailureThatCommits(t *testing.T) {
	ran, err := idemstore.Do(t.Context(), memoryRunner(), "billing", idem.ID("m1"), func(context.Context) error { return idem.WithOutcome(errWork, idem.Ack) })
	assert.True(t, ran)
	assert.NoError(t, err)
}

func TestDoWaitsForADuplicateThatRunsElsewhere(t *testing.T) {
	for _, first := range []error{nil, errWork} {
		synctest.Test(t, func(t *testing.T) {
			runner, id := memoryRunner(), idem.ID("m1")
			go func() {
				_, _ = idemstore.Do(t.Context(), runner, "billing", id, func(context.Context) error { time.Sleep(time.Minute); return first })
			}()
			synctest.Wait()
			impatient, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := idemstore.Do(impatient, runner, "billing", id, doesNothing)
			assert.True(t, idem.IsTransient(err))
			assert.ErrorIs(t, err, context.DeadlineExceeded)

			ran, err := idemstore.Do(t.Context(), runner, "billing", id, doesNothing)
			require.NoError(t, err)
			assert.Equal(t, first != nil, ran)
		})
	}
}

func TestDoDoesNotRepeatAFunctionThatReturnsErrRunning(t *testing.T) {
	runs := 0
	_, err := idemstore.Do(t.Context(), memoryRunner(), "billing", idem.ID("m1"), func(context.Context) error { runs++; return idemstore.ErrRunning })
	assert.True(t, idem.IsTransient(err))
	assert.Equal(t, 1, runs)
}

func TestDoCountsFreeRetriesAcrossCalls(t *testing.T) {
	consumer := testkit.Name()
	isFree := func(id string, fault error) bool {
		_, err := idemstore.Do(t.Context(), &scriptedRunner{fault}, consumer, idem.ID(id), doesNothing, inboxLogTo(io.Discard))
		return idem.IsTransient(err)
	}
	for _, want := range []bool{true, true, false, false} {
		assert.Equal(t, want, isFree("kills its connection", idemstore.ErrUnavailable))
		assert.True(t, isFree("kills its connection", errDown), "an outage is always free")
	}
	assert.True(t, isFree("another", idemstore.ErrUnavailable))
	assert.False(t, isFree("", idemstore.ErrUnavailable), "without an id, nothing would end its free retries")
	assert.True(t, isFree("", errDown))
}

func TestAStopUsesNoAttemptOfDoButATimeoutDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hangs := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		ctx, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		_, err := idemstore.Do(ctx, memoryRunner(), "billing", idem.ID("m1"), hangs)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.False(t, idem.IsTransient(err))

		ctx, stop = context.WithCancel(t.Context())
		time.AfterFunc(time.Second, stop)
		_, err = idemstore.Do(ctx, memoryRunner(), "billing", idem.ID("m1"), hangs)
		assert.True(t, idem.IsTransient(err))
	})
}

func TestAHandlersOwnMismatchIsAnOrdinaryFailure(t *testing.T) {
	_, err := idemstore.Do(t.Context(), memoryRunner(), "billing", idem.ID("m1"), func(context.Context) error { return idemstore.ErrMismatch })
	assert.Equal(t, idemstore.ErrMismatch, err)
}

func TestAPlainHashAsAFingerprintIsLogged(t *testing.T) {
	var log testkit.Log
	body := ""
	handle := idemstore.Inbox(memoryRunner(), "billing", handlesNothing, inboxLogTo(&log),
		idemstore.WithInboxFingerprint(func(*inboxtest.Delivery) idemstore.Fingerprint { return sha256.Sum256([]byte(body)) }))
	for _, body = range []string{"5", "70", "80"} {
		inboxtest.Receive(handle, "m1", nil)
	}
	assert.Len(t, log.Lines("NewFingerprint"), 1)
}

func TestAFingerprintThatWouldBeIgnoredIsRefused(t *testing.T) {
	runner, d := memoryRunner(), &inboxtest.Delivery{ID: "m1"}
	of := idemstore.WithInboxFingerprint(func(*inboxtest.Delivery) idemstore.Fingerprint { return amount("5") })
	inbox := func(opt idemstore.InboxOption) error {
		return idemstore.Inbox(runner, "billing", handlesNothing, opt)(t.Context(), d)
	}
	do := func(opt idemstore.InboxOption) error {
		_, err := idemstore.Do(t.Context(), runner, "billing", idem.ID("m1"), doesNothing, opt)
		return err
	}
	batch := idemstore.BatchInbox(runner, "billing", func(context.Context, []*inboxtest.Delivery) error { return nil }, idem.BatchOptions{}, of)
	for want, err := range map[string]error{
		"Inbox takes WithInboxFingerprint": inbox(idemstore.WithDoFingerprint(amount("5"))),
		"function of inbox":                inbox(idemstore.WithInboxFingerprint[idem.Delivery](nil)),
		"takes a *idemstore_test.keyed":    inbox(idemstore.WithInboxFingerprint(func(*keyedDelivery) idemstore.Fingerprint { return amount("5") })),
		"Do takes WithDoFingerprint":       do(of),
		"can't be stored by BatchInbox":    batch(t.Context(), d),
	} {
		assert.ErrorContains(t, err, want)
		assert.True(t, idem.IsTransient(err) && errors.Is(err, idem.ErrInvalidOption), want)
	}
}

func TestAPlainHashStopsNoMessage(t *testing.T) {
	for _, runner := range []idemstore.Runner{idemtest.NewDB(), &idemstore.ClaimFirst{Store: idemstore.NewMemory(), KeepFingerprint: true}} {
		var log testkit.Log
		hash := func(d *inboxtest.Delivery) idemstore.Fingerprint { return sha256.Sum256([]byte(d.ID)) }
		handle := idemstore.Inbox(runner, "billing", handlesNothing, inboxLogTo(&log), idemstore.WithInboxFingerprint(hash))
		for i := range 1000 {
			d := &inboxtest.Delivery{ID: strconv.Itoa(i)}
			require.NoError(t, handle(t.Context(), d))
			id, _ := d.Identity()
			ran, err := idemstore.Do(t.Context(), runner, "billing", id, doesNothing, idemstore.WithDoFingerprint(hash(d)), inboxLogTo(io.Discard))
			require.NoError(t, err)
			require.False(t, ran)
		}
		assert.Len(t, log.Lines("version 0", "NewFingerprint"), 1)
	}
}

func TestOnceWarnsOfAPlainHash(t *testing.T) {
	var log testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(log.Logger())
	idemstore.ForgetWarnings()
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory(), KeepFingerprint: true}
	for name, fingerprints := range map[string][]idemstore.Fingerprint{"a": {{}, {0, 1}, {0, 2}}, "b": {{0, 1}, {}}, "c": {{1}, {2}, {3}}} {
		for i, f := range fingerprints {
			_, ran, err := onceReturning(runner, idemstore.Claim{ID: claimOf(name).ID, Fingerprint: f}, 1)
			assert.NoError(t, err, name)
			assert.Equal(t, i == 0, ran, name)
		}
	}
	assert.Len(t, log.Lines("version 0"), 1)
	assert.Len(t, log.Lines("another version"), 1)
}
