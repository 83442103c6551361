package mongostore

import (
	"fmt"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/idem-go/idem/idemstore"
)

func checkResult(result []byte) error {
	if len(result) > maxContent {
		return fmt.Errorf("mongostore: the result has %d bytes, but may have at most %d", len(result), maxContent)
	}
	return nil
}

func byID(id idemstore.ID) bson.M { return bson.M{"_id": id[:]} }

func hasToken(c idemstore.Claim) bson.M { return bson.M{"$eq": bson.A{"$token", c.Token[:]}} }

// newClaim returns the stored form of c, for a pipeline.
func newClaim(c idemstore.Claim, done bool, result []byte, ttl time.Duration) bson.D {
	doc := bson.D{
		{Key: "_id", Value: c.ID[:]},
		{Key: "token", Value: c.Token[:]},
		{Key: "fingerprint", Value: c.Fingerprint[:]},
		{Key: "done", Value: done},
		{Key: "expires_at", Value: fromNow(ttl)},
	}
	if result != nil {
		doc = append(doc, bson.E{Key: "result", Value: result})
	}
	return doc
}

// storedClaim is what the projection claimFields returns.
type storedClaim struct {
	Token       idemstore.Token       `bson:"token"`
	Fingerprint idemstore.Fingerprint `bson:"fingerprint"`
	Done        bool                  `bson:"done"`
	Result      *[]byte               `bson:"result"`
	LeftMillis  int64                 `bson:"left"`
}

var claimFields = bson.M{
	"token": 1, "fingerprint": 1, "done": 1, "result": 1,
	"left": bson.M{"$subtract": bson.A{"$expires_at", "$$NOW"}},
}

func (c storedClaim) record(id idemstore.ID) idemstore.Record {
	rec := idemstore.Record{
		Claim: idemstore.Claim{ID: id, Token: c.Token, Fingerprint: c.Fingerprint},
		Done:  c.Done,
		Left:  time.Duration(c.LeftMillis) * time.Millisecond,
	}
	if c.Result != nil {
		rec.Result = append([]byte{}, *c.Result...) // an empty result isn't nil
	}
	return rec
}
