package dynamostore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/idem-go/idem/internal/ctxvalue"
)

// DynamoDB's limits, less what the claim may take.
const (
	maxWrites     = 100 - 1
	maxItemSize   = 400 << 10
	maxWritesSize = 4<<20 - partSize - 1<<10
)

// Write adds items to the transaction of the work that ctx belongs to: see [Store.InTx]. Nothing is
// sent before the work has returned, so its reads don't see them, and it must not change them.
//
// A transaction takes 99 items of up to 400 KB each, and about 3.7 MB in all. It must not name an item
// twice. If Write returns an error, the transaction fails.
//
// Write is refused in the work of an idemstore.ClaimFirst inside the transaction. That work must
// return the error: once it has succeeded, a retry skips it and commits without the items.
func Write(ctx context.Context, items ...types.TransactWriteItem) error {
	w, ok := ctxvalue.Get[*writes](ctx, writesKey{})
	if !ok {
		return errors.New("dynamostore: Write needs the context of work that runs under Store.InTx")
	}
	return w.add(ctx, items)
}

var errUnderClaimFirst = errors.New("dynamostore: Write was called under a ClaimFirst, whose work a retry of the transaction skips; call it after that work")

type writesKey struct{}

// claimFirstOf returns a value that differs for each run of work under a ClaimFirst.
func claimFirstOf(ctx context.Context) any {
	run, _ := ctxvalue.Get[any](ctx, ctxvalue.ClaimFirstKey{})
	return run
}

// writes are those of one run of the work.
type writes struct {
	claimFirst any // the one around the transaction, or nil

	mu    sync.Mutex
	items []types.TransactWriteItem
	size  int
	err   error // of the first Write that failed
	ended bool
}

func (w *writes) add(ctx context.Context, items []types.TransactWriteItem) error {
	underClaimFirst := claimFirstOf(ctx) != w.claimFirst
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ended {
		return errors.New("dynamostore: Write was called after the work had returned, so nothing is written")
	}
	if underClaimFirst {
		w.err = cmp.Or(w.err, errUnderClaimFirst)
	}
	for _, write := range items {
		w.err = cmp.Or(w.err, w.admit(write))
		w.items = append(w.items, write)
	}
	return w.err
}

func (w *writes) admit(write types.TransactWriteItem) error {
	size := 0 // at least; only DynamoDB knows what an update makes of its item
	switch {
	case write.Put != nil:
		size = sizeOfMap(write.Put.Item)
	case write.Update != nil:
		w.size += sizeOfMap(write.Update.ExpressionAttributeValues)
	case write.Delete == nil && write.ConditionCheck == nil:
		return errors.New("dynamostore: an item of Write has none of Put, Update, Delete and ConditionCheck")
	}
	w.size += size
	switch {
	case len(w.items) == maxWrites:
		return fmt.Errorf("dynamostore: the work writes at least %d items; beside its claim, the limit is %d", maxWrites+1, maxWrites)
	case size > maxItemSize:
		return fmt.Errorf("dynamostore: an item has at least %d bytes; the limit is %d", size, maxItemSize)
	case w.size > maxWritesSize:
		return fmt.Errorf("dynamostore: the work writes at least %d bytes; beside its claim, the limit is %d", w.size, maxWritesSize)
	}
	return nil
}

// end returns the items, and refuses later ones.
func (w *writes) end() ([]types.TransactWriteItem, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
	return w.items, w.err
}

func sizeOfMap(attributes item) (size int) {
	for name, value := range attributes {
		size += len(name) + sizeOf(value)
	}
	return size
}

// sizeOf never exceeds DynamoDB's own count, so that no valid item is refused.
func sizeOf(value types.AttributeValue) (size int) {
	switch value := value.(type) {
	case *types.AttributeValueMemberS:
		return len(value.Value)
	case *types.AttributeValueMemberB:
		return len(value.Value)
	case *types.AttributeValueMemberM:
		return sizeOfMap(value.Value)
	case *types.AttributeValueMemberL:
		return sum(value.Value, sizeOf)
	case *types.AttributeValueMemberSS:
		return sum(value.Value, func(s string) int { return len(s) })
	case *types.AttributeValueMemberBS:
		return sum(value.Value, func(b []byte) int { return len(b) })
	}
	return 1
}

func sum[T any](elements []T, size func(T) int) (total int) {
	for _, element := range elements {
		total += size(element)
	}
	return total
}
