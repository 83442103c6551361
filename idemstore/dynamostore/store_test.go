//go:build go1.25

package dynamostore_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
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
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/mototest"
	"github.com/idem-go/idem/internal/testkit"
)

const commit = "TransactWriteItems"

// app is a store, and a table with one account.
type app struct {
	*dynamostore.Store
	t              *testing.T
	client         *dynamodb.Client
	claims, ledger string
	requests       testkit.List
	hook           atomic.Pointer[mototest.Hook]
}

// TestOnMoto has the tests as subtests, since moto takes seconds to start. They run in simulated time, so
// no timeout or lease depends on moto's speed.
func TestOnMoto(t *testing.T) {
	t.Parallel()
	moto := mototest.Start(t)
	t.Run("Store", func(t *testing.T) {
		adaptertest.Simulate(t)
		idemtest.TestStore(t, func(t *testing.T) idemstore.Store {
			a := newApp(t, moto)
			a.setHook(mototest.Throttle(math.MaxInt)) // time must pass, or a second claim equals a repeat of the first
			return a.Store
		})
	})
	t.Run("InTx", func(t *testing.T) {
		adaptertest.Simulate(t)
		idemtest.TestRunner(t, func(t *testing.T) idemstore.Runner { return newApp(t, moto).InTx() })
	})
	for name, test := range map[string]func(*app, *testing.T){
		"README":              (*app).testREADME,
		"Requests":            (*app).testRequests,
		"Check":               (*app).testCheck,
		"RefusedCommits":      (*app).testRefusedCommits,
		"LostResponses":       (*app).testLostResponses,
		"CommitOnItsWay":      (*app).testCommitOnItsWay,
		"UnderClaimFirst":     (*app).testUnderClaimFirst,
		"OwnClaim":            (*app).testOwnClaim,
		"CallerHangsUp":       (*app).testCallerHangsUp,
		"ClockAhead":          (*app).testClockAhead,
		"Renewal":             (*app).testRenewal,
		"LargeResult":         (*app).testLargeResult,
		"WritesPastTheLimits": (*app).testWritesPastTheLimits,
		"StoredFormat":        (*app).testStoredFormat,

		"Refusals":               (*app).testRefusals,
		"ThrottledTable":         (*app).testThrottledTable,
		"ThrottledSteps":         (*app).testThrottledSteps,
		"ThrottledRetries":       (*app).testThrottledRetries,
		"ThrottledCheck":         (*app).testThrottledCheck,
		"ThrottledToTheDeadline": (*app).testThrottledToTheDeadline,
		"PacedToTheDeadline":     (*app).testPacedToTheDeadline,
		"OneAccount":             (*app).testOneAccount,
		"ClaimIsRenewed":         (*app).testClaimIsRenewed,
		"CopyOfALostRace":        (*app).testCopyOfALostRace,
		"DeadlineInAPause":       (*app).testDeadlineInAPause,

		"ThrottledAfterTheTimeout":      (*app).testThrottledAfterTheTimeout,
		"ThrottledToTheCallersDeadline": (*app).testThrottledToTheCallersDeadline,
	} {
		t.Run(name, func(t *testing.T) {
			adaptertest.InBubble(t, func(t *testing.T) { test(newApp(t, moto), t) })
		})
	}
}

// newApp has a client with the SDK's default retries.
func newApp(t *testing.T, moto *mototest.Moto) *app {
	a := &app{t: t, claims: testkit.Name(), ledger: testkit.Name()}
	a.client = dynamodb.New(dynamodb.Options{
		Region: "eu-central-1", BaseEndpoint: aws.String("http://127.0.0.1"), HTTPClient: mototest.Client{Moto: moto, Hook: a.respond},
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "made-up", SecretAccessKey: "made-up"}, nil
		}),
	})
	a.create(a.claims, "id", "expiration")
	a.create(a.ledger, "id", "")
	a.Store = dynamostore.New(a.client, a.claims)
	return a
}

func (a *app) respond(action, body string, send func() mototest.Response) mototest.Response {
	a.requests.Add(action)
	if action == "GetItem" {
		assert.Contains(a.t, body, `"ConsistentRead":true`)
	}
	if hook := a.hook.Load(); hook != nil {
		return (*hook)(action, body, send)
	}
	return send()
}

func (a *app) create(table, key, ttl string) string {
	_, err := a.client.CreateTable(a.t.Context(), &dynamodb.CreateTableInput{
		TableName: &table, BillingMode: types.BillingModePayPerRequest,
		KeySchema:            []types.KeySchemaElement{{AttributeName: &key, KeyType: types.KeyTypeHash}},
		AttributeDefinitions: []types.AttributeDefinition{{AttributeName: &key, AttributeType: types.ScalarAttributeTypeS}},
	})
	require.NoError(a.t, err)
	if ttl != "" {
		_, err = a.client.UpdateTimeToLive(a.t.Context(), &dynamodb.UpdateTimeToLiveInput{
			TableName: &table, TimeToLiveSpecification: &types.TimeToLiveSpecification{AttributeName: &ttl, Enabled: aws.Bool(true)},
		})
		require.NoError(a.t, err)
	}
	return table
}

// on lets respond take the next n requests of an action.
func (a *app) on(action string, n int32, respond func(send func() mototest.Response) mototest.Response) {
	var seen atomic.Int32
	hook := mototest.Hook(func(name, _ string, send func() mototest.Response) mototest.Response {
		if name == action && seen.Add(1) <= n {
			return respond(send)
		}
		return send()
	})
	a.hook.Store(&hook)
}

func (a *app) refuse(action string, refusal mototest.Response) {
	a.on(action, 100, func(func() mototest.Response) mototest.Response { return refusal })
}

type item = map[string]types.AttributeValue

func key(id string) item { return item{"id": &types.AttributeValueMemberS{Value: id}} }

func (a *app) payment() types.TransactWriteItem {
	return types.TransactWriteItem{Update: &types.Update{
		TableName: &a.ledger, Key: key("account"), UpdateExpression: aws.String("ADD payments :one"),
		ExpressionAttributeValues: item{":one": &types.AttributeValueMemberN{Value: "1"}},
	}}
}

func (a *app) pay(ctx context.Context) ([]byte, error) {
	return []byte("paid"), dynamostore.Write(ctx, a.payment())
}

func (a *app) get(table, id string) item {
	out, err := a.client.GetItem(a.t.Context(), &dynamodb.GetItemInput{TableName: &table, Key: key(id), ConsistentRead: aws.Bool(true)})
	require.NoError(a.t, err)
	return out.Item
}

func (a *app) payments() (n int) {
	if count, ok := a.get(a.ledger, "account")["payments"].(*types.AttributeValueMemberN); ok {
		n, _ = strconv.Atoi(count.Value)
	}
	return n
}

func claimOf(name string) idemstore.Claim { return idemstore.Claim{ID: idemstore.NewID("test", name)} }

func (a *app) run(name string, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return a.InTx().Run(a.t.Context(), claimOf(name), time.Hour, work)
}

// first expects that the payment is made now.
func (a *app) first(name string) {
	a.t.Helper()
	before := a.payments()
	rec, err := a.run(name, a.pay)
	require.NoError(a.t, err)
	require.Nil(a.t, rec)
	require.Equal(a.t, before+1, a.payments())
}

// openAccount makes the README's tables.
func (a *app) openAccount(credits string) {
	a.t.Cleanup(func() {
		a.hook.Store(nil)
		for _, table := range []string{"idem_claims", "accounts"} {
			_, err := a.client.DeleteTable(context.Background(), &dynamodb.DeleteTableInput{TableName: &table})
			assert.NoError(a.t, err)
		}
	})
	a.create("idem_claims", "id", "expiration")
	account := key("ada")
	account["credits"] = &types.AttributeValueMemberN{Value: credits}
	_, err := a.client.PutItem(a.t.Context(), &dynamodb.PutItemInput{TableName: aws.String(a.create("accounts", "id", "")), Item: account})
	require.NoError(a.t, err)
}

func (a *app) credits() string {
	return a.get("accounts", "ada")["credits"].(*types.AttributeValueMemberN).Value
}

func (a *app) testREADME(t *testing.T) {
	a.openAccount("3")
	handler, err := payments(t.Context(), a.client, func(*http.Request) string { return "ada" })
	require.NoError(t, err)
	for range 2 {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", "key-1")
		handler.ServeHTTP(w, r)
		require.Equal(t, http.StatusCreated, w.Code, w.Body)
	}
	assert.Equal(t, "2", a.credits())
	assert.Len(t, slices.DeleteFunc(a.requests.Items(), func(action string) bool { return action != commit }), 1)
}

func (a *app) testRequests(t *testing.T) {
	before := len(a.requests.Items())
	for _, isNew := range []bool{true, false} {
		ran, err := idemstore.Do(t.Context(), a.InTx(), "billing", idem.ID("m"), func(ctx context.Context) error { return dynamostore.Write(ctx, a.payment()) })
		require.NoError(t, err)
		require.Equal(t, isNew, ran)
	}
	assert.Equal(t, []string{"PutItem", commit, "PutItem", "GetItem"}, a.requests.Items()[before:])
	assert.Equal(t, 1, a.payments())
}

func (a *app) testCheck(t *testing.T) {
	require.NoError(t, a.Check(t.Context()))
	for table, want := range map[string]string{
		"missing": `"eu-central-1" has no such table`,
		a.create(testkit.Name(), "pk", "expiration"): `its key is ["pk (S)"]`,
		a.ledger:                              "TTL is off",
		a.create(testkit.Name(), "id", "ttl"): `the TTL attribute is "ttl"`,
	} {
		assert.ErrorContains(t, dynamostore.New(a.client, table).Check(t.Context()), want)
	}
	for _, action := range []string{"DescribeTable", "DescribeTimeToLive", "PutItem", "GetItem", "DeleteItem"} {
		a.refuse(action, mototest.Refusal("AccessDeniedException", ""))
		assert.ErrorContains(t, a.Check(t.Context()), "the permission dynamodb:"+action+" is missing")
	}
}

func (a *app) testRefusedCommits(t *testing.T) {
	for refusal, transient := range map[mototest.Response]bool{
		mototest.Refusal("AccessDeniedException", ""): true,
		mototest.Refusal("ValidationException", ""):   false,
	} {
		a.refuse(commit, refusal)
		_, err := a.run("k", a.pay)
		require.ErrorContains(t, err, "injected")
		assert.Equal(t, transient, idem.IsTransient(err), err)
	}
	a.hook.Store(nil)
	_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		exists := &types.ConditionCheck{TableName: &a.ledger, Key: key("other"), ConditionExpression: aws.String("attribute_exists(id)")}
		return nil, dynamostore.Write(ctx, a.payment(), types.TransactWriteItem{ConditionCheck: exists})
	})
	var cancellation *types.TransactionCanceledException
	require.ErrorAs(t, err, &cancellation)
	assert.Equal(t, "ConditionalCheckFailed", *cancellation.CancellationReasons[1].Code)
	assert.False(t, idem.IsTransient(err), "a failed condition is the message's failure")
	assert.Zero(t, a.payments())
	_, err = a.run("k", func(ctx context.Context) ([]byte, error) {
		return nil, dynamostore.Write(ctx, types.TransactWriteItem{Put: &types.Put{TableName: &a.ledger}})
	})
	require.ErrorContains(t, err, "missing required field")
	assert.False(t, idem.IsTransient(err))
	a.first("k")

	a.refuse("PutItem", mototest.Refusal("TransactionConflictException", ""))
	_, err = a.run("being committed elsewhere", a.pay)
	require.ErrorIs(t, err, idemstore.ErrRunning)
}

// The SDK repeats a request whose response is lost.
func (a *app) testLostResponses(*testing.T) {
	for name, n := range map[string]int32{"PutItem": 1, commit: 1, commit + " each time": 100} {
		a.on(strings.Fields(name)[0], n, func(send func() mototest.Response) mototest.Response {
			send()
			return mototest.Response{}
		})
		a.first(name)
	}
}

// A commit that arrives after Run has reported its failure must not be made.
func (a *app) testCommitOnItsWay(t *testing.T) {
	late := make(chan func() mototest.Response, 100)
	a.on(commit, 100, func(send func() mototest.Response) mototest.Response {
		late <- send
		return mototest.Response{}
	})
	_, err := a.run("k", a.pay)
	require.True(t, idem.IsTransient(err), err)
	require.NotErrorIs(t, err, idemstore.ErrUnknown)
	assert.Contains(t, (<-late)().Body, "ConditionalCheckFailed")
	assert.Zero(t, a.payments())

	down := mototest.Hook(func(string, string, func() mototest.Response) mototest.Response { return mototest.Response{} })
	_, err = a.run("k", func(ctx context.Context) ([]byte, error) {
		a.hook.Store(&down)
		return a.pay(ctx)
	})
	require.ErrorIs(t, err, idemstore.ErrUnknown)
}

// An enclosing ClaimFirst keeps work that has failed after a commit, or after what may have been one.
func (a *app) testUnderClaimFirst(t *testing.T) {
	isKept := func() bool {
		outer := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
		_, err := outer.Run(t.Context(), claimOf("k"), time.Hour, func(ctx context.Context) ([]byte, error) {
			_, _ = a.InTx().Run(ctx, idemstore.Claim{}, time.Hour, a.pay)
			return nil, errors.New("a later step has failed")
		})
		return errors.Is(err, idemstore.ErrKept)
	}
	assert.True(t, isKept(), "a commit")
	a.refuse(commit, mototest.Response{})
	assert.True(t, isKept(), "no response")
	a.refuse(commit, mototest.Refusal("AccessDeniedException", ""))
	assert.False(t, isKept(), "a refusal")

	_, err := a.run("outer", func(ctx context.Context) ([]byte, error) {
		_, _ = (&idemstore.ClaimFirst{Store: a.Store}).Run(ctx, claimOf("inner"), time.Hour, a.pay)
		return nil, nil // the transaction fails even so
	})
	assert.ErrorContains(t, err, "under a ClaimFirst", "a retry would skip that work, and its write")
}

func (a *app) testOwnClaim(t *testing.T) {
	runners := []idemstore.Runner{a.InTx(), &idemstore.ClaimFirst{Store: a.Store}}
	nothing := func(context.Context) ([]byte, error) { return nil, nil }
	for _, outer := range runners {
		c := claimOf(testkit.Name())
		_, err := outer.Run(t.Context(), c, time.Hour, func(ctx context.Context) ([]byte, error) {
			for _, inner := range runners {
				_, err := inner.Run(ctx, c, time.Hour, nothing)
				assert.ErrorIs(t, err, idem.ErrInvalidOption, "%T inside %T", inner, outer)
			}
			_, err := (&idemstore.ClaimFirst{Store: idemstore.NewMemory()}).Run(ctx, c, time.Hour, nothing)
			return nil, err
		})
		assert.NoError(t, err, "the same ID in another store")
	}
}

func (a *app) testCallerHangsUp(t *testing.T) {
	ctx, hangUp := context.WithCancel(t.Context())
	a.on("PutItem", 1, func(send func() mototest.Response) mototest.Response {
		send()
		hangUp()
		return mototest.Response{}
	})
	_, err := a.InTx().Run(ctx, claimOf("k"), time.Hour, a.pay)
	require.ErrorIs(t, err, context.Canceled)
	a.first("k")
}

type ahead time.Duration

func (d ahead) Now() time.Time { return time.Now().Add(time.Duration(d)) }

func (a *app) testClockAhead(t *testing.T) {
	rec, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		rec, err := dynamostore.New(a.client, a.claims, dynamostore.WithClock(ahead(time.Minute))).InTx().Run(t.Context(), claimOf("k"), time.Hour, a.pay)
		require.NoError(t, err)
		require.Nil(t, rec, "the other replica has taken the claim over")
		return []byte("late"), dynamostore.Write(ctx, a.payment())
	})
	require.NoError(t, err)
	assert.Equal(t, "paid", string(rec.Result))
	assert.Equal(t, 1, a.payments())
}

func (a *app) testRenewal(t *testing.T) {
	_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		ends := func() types.AttributeValue { return a.get(a.claims, fmt.Sprintf("%x", claimOf("k").ID))["ends"] }
		first := ends()
		renewed := make(chan struct{})
		a.on("PutItem", 1, func(send func() mototest.Response) mototest.Response {
			defer close(renewed)
			return send()
		})
		testkit.Receive(t, "a renewal", renewed)
		assert.NotEqual(t, first, ends())
		return a.pay(ctx)
	})
	require.NoError(t, err)
	assert.Equal(t, 1, a.payments())
}

func (a *app) testLargeResult(t *testing.T) {
	result := strings.Repeat("0123456789", 1<<20/10)
	for range 2 {
		got, err := idemstore.Once(t.Context(), a.InTx(), claimOf("k"), time.Hour, func(ctx context.Context) (string, error) {
			return result, dynamostore.Write(ctx, a.payment())
		})
		require.NoError(t, err)
		require.True(t, got == result)
	}
	assert.Equal(t, 1, a.payments())
	rec, _, err := a.Lookup(t.Context(), claimOf("k").ID)
	require.NoError(t, err)
	part := fmt.Sprintf("%x/%x/3", rec.ID, rec.Token)
	assert.Equal(t, a.get(a.claims, fmt.Sprintf("%x", rec.ID))["expiration"], a.get(a.claims, part)["expiration"])
	_, err = a.client.DeleteItem(t.Context(), &dynamodb.DeleteItemInput{TableName: &a.claims, Key: key(part)})
	require.NoError(t, err)
	_, err = a.run("k", a.pay)
	require.ErrorContains(t, err, "a part of the result, is missing")
}

func (a *app) testWritesPastTheLimits(t *testing.T) {
	puts := func(n, size int) (items []types.TransactWriteItem) {
		for i := range n {
			put := &types.Put{TableName: &a.ledger, Item: key(fmt.Sprint(i))}
			put.Item["data"] = &types.AttributeValueMemberL{Value: []types.AttributeValue{&types.AttributeValueMemberM{Value: item{
				"binary": &types.AttributeValueMemberBS{Value: [][]byte{make([]byte, size/2+1)}},
				"text":   &types.AttributeValueMemberSS{Value: []string{strings.Repeat("x", size/2+1)}},
			}}}}
			items = append(items, types.TransactWriteItem{Put: put})
		}
		return items
	}
	var ended context.Context
	write := func(items []types.TransactWriteItem) error {
		_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
			ended, _ = ctx, dynamostore.Write(ctx, items...) // ignoring the error commits nothing
			return nil, nil
		})
		return err
	}
	require.ErrorContains(t, write(puts(100, 0)), "100 items; beside its claim, the limit is 99")
	require.ErrorContains(t, write(puts(1, 400<<10)), "409619 bytes; the limit is 409600")
	require.ErrorContains(t, write(puts(11, 390<<10)), "the limit is 3931136")
	update := a.payment()
	update.Update.ExpressionAttributeValues[":large"] = &types.AttributeValueMemberB{Value: make([]byte, 4<<20)}
	require.ErrorContains(t, write([]types.TransactWriteItem{update}), "the limit is 3931136")
	require.ErrorContains(t, write([]types.TransactWriteItem{{}}), "none of Put")
	assert.NotContains(t, a.requests.Items(), commit)
	require.NoError(t, write(puts(99, 0)))

	require.ErrorContains(t, dynamostore.Write(ended, a.payment()), "after the work had returned")
	require.ErrorContains(t, dynamostore.Write(t.Context(), a.payment()), "Store.InTx")
	_, err := a.InTx().Run(t.Context(), claimOf("k"), 0, nil)
	require.ErrorIs(t, err, idem.ErrInvalidOption)
}

type fixed time.Time

func (f fixed) Now() time.Time { return time.Time(f) }

// Later releases must read this item.
func (a *app) testStoredFormat(t *testing.T) {
	c := idemstore.Claim{ID: idemstore.ID{1}, Token: idemstore.Token{2}, Fingerprint: idemstore.Fingerprint{3}}
	store := dynamostore.New(a.client, a.claims, dynamostore.WithClock(fixed(time.Unix(1_800_000_000, 0))))
	require.NoError(t, store.Complete(t.Context(), c, []byte("paid"), time.Minute))
	id := "01" + strings.Repeat("00", 31)
	assert.Equal(t, item{
		"id": &types.AttributeValueMemberS{Value: id}, "holder": &types.AttributeValueMemberB{Value: c.Token[:]},
		"fingerprint": &types.AttributeValueMemberB{Value: c.Fingerprint[:]}, "result": &types.AttributeValueMemberB{Value: []byte("paid")},
		"done": &types.AttributeValueMemberBOOL{Value: true}, "ends": &types.AttributeValueMemberN{Value: "1800000060000000"},
		"expiration": &types.AttributeValueMemberN{Value: "1800000061"},
	}, a.get(a.claims, id))
}
