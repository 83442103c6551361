package idemkafka

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

// newKafka returns Apache Kafka if IDEM_KAFKA_BROKERS is set, and else kfake with opts. Its tests take
// their names from the cluster's fields, and call no method of kfake.
func newKafka(t testing.TB, partitions int32, opts ...kfake.Opt) *cluster {
	t.Helper()
	if kafkaserver.HasShared() {
		return newApache(t, partitions)
	}
	return newCluster(t, partitions, opts...)
}

// onKafka is simulate for a test that calls newKafka. Apache Kafka needs real time.
func onKafka(t *testing.T, test func(*testing.T)) {
	if !kafkaserver.HasShared() {
		simulate(t, test)
		return
	}
	t.Parallel()
	test(t)
}

// newTopics returns new topics on these brokers of Apache Kafka, which need no login.
func newTopics(t testing.TB, brokers []string, partitions int32) *cluster {
	t.Helper()
	name := testkit.Name()
	c := &cluster{t: t, dial: new(net.Dialer).DialContext, topic: name, dead: name + ".dead", group: name, brokers: brokers}
	c.producer = c.newProducer()
	c.createTopic(c.topic, partitions)
	c.createTopic(c.dead, 1)
	return c
}

// newApache returns new topics on the shared broker, or skips the test. Its clients log in to a new account,
// which ACLs can restrict. Only cluster.producer needs no login, and may do everything.
func newApache(t testing.TB, partitions int32) *cluster {
	t.Helper()
	server := kafkaserver.Shared(t)
	c := newTopics(t, server.Brokers, partitions)
	all := kadm.NewACLs().Topics(c.topic).Groups(c.group).ResourcePatternType(kadm.ACLPatternPrefixed).Operations(kadm.OpAll)
	c.brokers, c.login = server.SASLBrokers, []kgo.Opt{c.newUser(c.topic, all)}
	return c
}

func (c *cluster) isFake() bool { return c.Cluster != nil }

func (c *cluster) admin() *kadm.Client { return kadm.NewClient(c.producer) }

// The controller confirms a change before the broker knows it. So the following methods wait for the broker.

func (c *cluster) createTopic(name string, partitions int32) {
	c.t.Helper()
	_, err := c.admin().CreateTopic(c.t.Context(), partitions, 1, nil, name)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _, _ = c.admin().DeleteTopic(context.Background(), name) })
	testkit.Eventually(c.t, name+" is to have its leaders", func() bool {
		ends, err := c.admin().ListEndOffsets(c.t.Context(), name)
		return err == nil && ends.Error() == nil && len(ends[name]) == int(partitions)
	})
}

func (c *cluster) deleteTopic(name string) {
	c.t.Helper()
	_, err := c.admin().DeleteTopic(c.t.Context(), name)
	require.NoError(c.t, err)
	testkit.Eventually(c.t, name+" is to be gone", func() bool {
		topics, err := c.admin().ListTopics(c.t.Context())
		return err == nil && !topics.Has(name)
	})
}

func (c *cluster) configure(name, key, value string) {
	c.t.Helper()
	_, err := c.admin().AlterTopicConfigs(c.t.Context(), []kadm.AlterConfig{{Name: key, Value: &value}}, name)
	require.NoError(c.t, err)
	testkit.Eventually(c.t, fmt.Sprintf("%s is to have %s=%s", name, key, value), func() bool {
		topics, err := c.admin().DescribeTopicConfigs(c.t.Context(), name)
		require.NoError(c.t, err)
		for _, config := range topics[0].Configs {
			if config.Key == key {
				return config.MaybeValue() == value
			}
		}
		return false
	})
}

// newUser creates a SCRAM account with these ACLs, and returns its login. It needs at least one ACL.
func (c *cluster) newUser(name string, acls ...*kadm.ACLBuilder) kgo.Opt {
	c.t.Helper()
	user := kadm.UpsertSCRAM{User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}
	altered, err := c.admin().AlterUserSCRAMs(c.t.Context(), nil, []kadm.UpsertSCRAM{user})
	require.NoError(c.t, err)
	require.NoError(c.t, altered.Error())
	for _, acl := range acls {
		c.addACL(acl.Allow("User:" + name).AllowHosts("*"))
	}
	return kgo.SASL(scram.Auth{User: name, Pass: user.Password}.AsSha256Mechanism())
}

func (c *cluster) addACL(acl *kadm.ACLBuilder) (remove func()) {
	c.t.Helper()
	await := func(exists bool) {
		testkit.Eventually(c.t, "the broker is to learn of an ACL", func() bool {
			results, err := c.admin().DescribeACLs(c.t.Context(), acl)
			require.NoError(c.t, err)
			for _, r := range results {
				if require.NoError(c.t, r.Err); len(r.Described) > 0 != exists {
					return false
				}
			}
			return true
		})
	}
	_, err := c.admin().CreateACLs(c.t.Context(), acl)
	require.NoError(c.t, err)
	await(true)
	return func() {
		_, err := c.admin().DeleteACLs(c.t.Context(), acl)
		require.NoError(c.t, err)
		await(false)
	}
}

// denyWrites refuses Write to the account of newApache.
func (c *cluster) denyWrites(name string) (restore func()) {
	return c.addACL(kadm.NewACLs().Topics(name).ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpWrite).
		Deny("User:" + c.topic).DenyHosts("*"))
}

func (c *cluster) fetchCommit(partition int32) kfake.GroupCommit {
	c.t.Helper()
	commits, err := c.admin().FetchOffsets(c.t.Context(), c.group)
	require.NoError(c.t, err)
	if commit, ok := commits.Lookup(c.topic, partition); ok {
		return kfake.GroupCommit{Offset: commit.At, Metadata: commit.Metadata}
	}
	return kfake.GroupCommit{Offset: -1}
}

func (c *cluster) fetchSize(name string) int {
	c.t.Helper()
	starts, err := c.admin().ListStartOffsets(c.t.Context(), name)
	require.NoError(c.t, err)
	ends, err := c.admin().ListEndOffsets(c.t.Context(), name)
	require.NoError(c.t, err)
	return int(ends[name][0].Offset - starts[name][0].Offset)
}
