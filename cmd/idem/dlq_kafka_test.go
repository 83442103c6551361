package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
)

func TestARedriveToACompactedTopicWarns(t *testing.T) {
	t.Parallel()
	q, client := newKafkaWithClient(t)
	q.rejectAll(messageIDs(1), hostile, "{}")
	require.NotContains(t, q.run(t, exitUsage, "dlq", "redrive", q.dead).stderr, "compacted")
	_, err := kadm.NewClient(client).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, q.origin)
	require.NoError(t, err)
	require.Contains(t, q.run(t, exitUsage, "dlq", "redrive", q.dead).stderr, `"orders" is compacted`, "before the question")
	require.Contains(t, q.run(t, exitUsage, "dlq", "redrive", q.dead, "--to", q.origin).stderr, `"orders" is compacted`)
	require.Contains(t, q.run(t, 0, "dlq", "redrive", q.dead, "--yes").stderr, "compacted")
}
