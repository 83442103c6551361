package idemkafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
)

func TestTheDocumentedACLsAreEnough(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const read, write, remove = kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDelete
		allow := func(operation kmsg.ACLOperation, name string) kfake.ACL {
			return kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: operation, Allow: true}
		}
		join := allow(read, group)
		join.Resource = kmsg.ACLResourceTypeGroup
		user := func(name string, acls ...kfake.ACL) kfake.Opt { return kfake.User("PLAIN", name, "secret", acls...) }
		as := func(name string) kgo.Opt { return kgo.SASL(plain.Auth{User: name, Pass: "secret"}.AsMechanism()) }
		c := newCluster(t, 1, kfake.EnableSASL(), kfake.EnableACLs(),
			user("relay", allow(write, topic)),
			user("consumer", allow(read, topic), join, allow(write, dead)),
			user("viewer", allow(read, dead)),
			user("operator", allow(read, dead), allow(remove, dead), allow(write, topic)))

		require.NoError(t, NewPublisher(c.client(as("relay"))).Publish(t.Context(), []idemoutbox.Message{{ID: "a", Topic: topic}})[0])
		m := c.joinWith([]kgo.Opt{as("consumer")}, WithDeadLetterTopic(dead))
		require.NoError(t, m.next().Reject(t.Context(), errHandler))
		c.waitForCommit(0, 1)

		// These lack a first id, and the operator may not look it up.
		for _, origin := range []string{"orders/0@0", "orders/0@0", "hidden/0@0"} {
			letter := &kgo.Record{Topic: dead, Headers: []kgo.RecordHeader{newHeader("idem-origin", origin)}}
			require.NoError(t, m.client.ProduceSync(t.Context(), letter).FirstErr())
		}
		listed := 0
		for _, err := range NewDeadLetters(c.client(as("viewer")), dead, "").List(t.Context(), idemdlq.Filter{}) {
			require.NoError(t, err)
			listed++
		}
		moved, err := Redrive(t.Context(), c.client(as("operator")), dead, topic)
		require.NoError(t, err)
		require.Equal(t, []int{4, 4}, []int{listed, moved})
	})
}
