package main

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/testkit"
)

func TestOnKafkaARepairedLetterDoesntRun(t *testing.T) {
	t.Parallel()
	q, file := newKafka(t), newCopyName(t)
	q.rejectAll(messageIDs(5), "not fixed", "{}")
	refusal := q.run(t, exitFailed, q.discard(file, "--id", "m3")...).stderr
	require.Contains(t, refusal, "redrive "+q.dead+` --limit 2 `)
	require.NotRegexp(t, "--copy|This deletes", refusal)

	q.run(t, 0, q.redrive("--limit", "2", "--yes")...)
	q.consume(2, "not fixed")
	q.run(t, 0, q.discard(file, "--id", "m3", "--yes")...)
	require.Equal(t, []string{"m4", "m5", "m1", "m2"}, q.left(t))
	require.Equal(t, 2, q.count())
}

func TestKafkasAdviceRedrivesNoSelectedLetter(t *testing.T) {
	t.Parallel()
	_, fake := newFakeKafka(t)
	broker := fake.OptValue(kgo.SeedBrokers).([]string)[0]
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer client.Close()
	_, err = kadm.NewClient(client).CreateTopic(t.Context(), 2, 1, nil, "dead")
	require.NoError(t, err)
	for i := range int32(6) {
		require.NoError(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "dead", Partition: i % 2, Timestamp: time.Unix(int64(i), 0)}).FirstErr())
	}
	q := &queues{shell: brokerShell("kafka://" + broker), dead: "dead"}
	q.args = []string{"--assume-dead", "--yes"}
	require.Contains(t, q.run(t, exitFailed, q.discard("copy", "--id", "1@2")...).stderr, "redrive dead --limit 5 --before 1970-01-01T00:00:04.001Z")
	require.Contains(t, q.run(t, exitFailed, q.discard("copy", "--id", "1@0", "--id", "1@2")...).stderr, "by adding --limit 1")
	require.Equal(t, "Discarded 1 dead letter.\n", q.run(t, 0, q.discard("copy", "--id", "1@0", "--id", "1@2", "--limit", "1")...).stdout)
}

func TestARedriveToACompactedTopicWarns(t *testing.T) {
	t.Parallel()
	q, client := newKafkaWithClient(t)
	q.rejectAll(messageIDs(1), hostile, "{}")
	require.NotContains(t, q.run(t, exitUsage, "dlq", "redrive", q.dead).stderr, "compacted")
	_, err := kadm.NewClient(client).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, q.origin)
	require.NoError(t, err)
	warning := `"` + q.origin + `" is compacted`
	testkit.Eventually(t, "the broker is to learn of it, and the warning to come before the question", func() bool {
		return strings.Contains(q.run(t, exitUsage, "dlq", "redrive", q.dead).stderr, warning)
	})
	require.Contains(t, q.run(t, exitUsage, "dlq", "redrive", q.dead, "--to", q.origin).stderr, warning)
	require.Contains(t, q.run(t, 0, "dlq", "redrive", q.dead, "--yes").stderr, "compacted")
}

func TestKafkasAdviceDoesNotWidenASelection(t *testing.T) {
	t.Parallel()
	for before, needsNew := range map[string]bool{"": true, "--before 0s": true, "--before 2999-01-01T00:00:00Z": true, "--before NOW": false} {
		q := newKafka(t)
		q.reject("old", "used before", "{}")
		q.rejectAll(messageIDs(3), "used before", "{}")
		since := field(q.json(t, 0, q.list()...), "time")[1]
		before = strings.Replace(before, "NOW", time.Now().Format(time.RFC3339Nano), 1)
		discard := func() []string {
			return q.discard("copy", strings.Fields("--yes --error used --since "+since+" "+before)...)
		}
		redrive, again, _ := strings.Cut(q.run(t, exitFailed, discard()...).stderr, `" once`)
		_, redrive, _ = strings.Cut(redrive, `run "idem `)
		q.run(t, 0, strings.Fields(redrive+" --yes")...)
		q.consume(1, "used before")

		before = cmp.Or(beforeFlag.FindString(again), before)
		q.run(t, 0, discard()...)
		require.Equal(t, []string{"old"}, q.left(t), before)
		require.Equal(t, needsNew, beforeFlag.MatchString(again), again)
	}
}

func TestACompactedDeadLetterTopicIsNamedBeforeTheQuestion(t *testing.T) {
	t.Parallel()
	q, client := newKafkaWithClient(t)
	q.reject("m1", "no such customer", "{}")
	warning := `"` + q.dead + `" is compacted`
	setPolicy := func(policy string, warns bool) {
		_, err := kadm.NewClient(client).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: &policy}}, q.dead)
		require.NoError(t, err)
		testkit.Eventually(t, "the redrive's question is to follow the policy "+policy, func() bool {
			return strings.Contains(q.run(t, exitUsage, q.redrive()...).stderr, warning) == warns
		})
	}
	setPolicy("compact", true)
	require.Contains(t, q.run(t, exitFailed, q.discard("copy", "--all")...).stderr, warning)
	setPolicy("compact,delete", false)
	q.run(t, 0, q.discard("copy", "--all", "--yes")...)
}
