package dynamostore

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/idem-go/idem/idemstore"
)

type item = map[string]types.AttributeValue

// The attributes of a claim. Those in conditions are none of DynamoDB's reserved words.
const (
	idName          = "id"
	holderName      = "holder" // the token
	fingerprintName = "fingerprint"
	endsName        = "ends"       // microseconds since 1970
	expirationName  = "expiration" // seconds, for TTL
	doneName        = "done"       // absent while the work runs
	resultName      = "result"
	partsName       = "parts" // how many further items have the result, which is too large for this one
)

// partSize is well below the 400 KB of an item, also for emulators that count its base64.
const partSize = 256 << 10

func text(s string) types.AttributeValue   { return &types.AttributeValueMemberS{Value: s} }
func binary(b []byte) types.AttributeValue { return &types.AttributeValueMemberB{Value: b} }

func number(n int64) types.AttributeValue {
	return &types.AttributeValueMemberN{Value: strconv.FormatInt(n, 10)}
}

// bytesOf returns nil only if the value isn't binary.
func bytesOf(value types.AttributeValue) []byte {
	if b, ok := value.(*types.AttributeValueMemberB); ok {
		return append([]byte{}, b.Value...)
	}
	return nil
}

// numberOf returns 0 if the value isn't an integer.
func numberOf(value types.AttributeValue) (n int64) {
	if digits, ok := value.(*types.AttributeValueMemberN); ok {
		n, _ = strconv.ParseInt(digits.Value, 10, 64)
	}
	return n
}

func keyOf(id idemstore.ID) string { return hex.EncodeToString(id[:]) }

// partKey has the token, so that a claim that was lost can't overwrite the result of the next.
func partKey(c idemstore.Claim, n int64) string { return fmt.Sprintf("%x/%x/%d", c.ID, c.Token, n) }

func holderOf(c idemstore.Claim) item { return item{":holder": binary(c.Token[:])} }

func (s *Store) newItem(c idemstore.Claim, ttl time.Duration) item {
	ends := s.now().Add(ttl)
	return item{
		idName: text(keyOf(c.ID)), holderName: binary(c.Token[:]), fingerprintName: binary(c.Fingerprint[:]),
		endsName: number(ends.UnixMicro()), expirationName: number(ends.Unix() + 1),
	}
}

// newDoneItem writes the parts of a large result, so that they are there before the claim names them.
func (s *Store) newDoneItem(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) (item, error) {
	claim := s.newItem(c, keep)
	claim[doneName] = &types.AttributeValueMemberBOOL{Value: true}
	if len(result) <= partSize {
		if result != nil {
			claim[resultName] = binary(result)
		}
		return claim, nil
	}
	var parts int64
	for chunk := range slices.Chunk(result, partSize) {
		part := item{idName: text(partKey(c, parts)), resultName: binary(chunk), expirationName: claim[expirationName]}
		_, err := whileThrottled(ctx, func() (*dynamodb.PutItemOutput, error) {
			return s.client.PutItem(ctx, &dynamodb.PutItemInput{TableName: &s.table, Item: part}, retriesOf(ctx))
		})
		if err != nil {
			return nil, s.wrapError("writing a result", err)
		}
		parts++
	}
	claim[partsName] = number(parts)
	return claim, nil
}

// recordOf returns all of a claim but its result.
func recordOf(id idemstore.ID, claim item, now time.Time) (rec idemstore.Record, err error) {
	token, ends := bytesOf(claim[holderName]), numberOf(claim[endsName])
	if len(token) != len(rec.Token) || ends == 0 {
		return rec, fmt.Errorf("the item %s is no claim: it lacks %q or %q", keyOf(id), holderName, endsName)
	}
	rec.ID, rec.Token, rec.Done, rec.Left = id, idemstore.Token(token), claim[doneName] != nil, time.UnixMicro(ends).Sub(now)
	copy(rec.Fingerprint[:], bytesOf(claim[fingerprintName]))
	return rec, nil
}

func (s *Store) readResult(ctx context.Context, c idemstore.Claim, claim item) ([]byte, error) {
	result := bytesOf(claim[resultName])
	for n := range numberOf(claim[partsName]) {
		part, err := s.get(ctx, partKey(c, n))
		if err != nil {
			return nil, err
		}
		if part == nil {
			return nil, fmt.Errorf("the item %s, a part of the result, is missing", partKey(c, n))
		}
		result = append(result, bytesOf(part[resultName])...)
	}
	return result, nil
}
