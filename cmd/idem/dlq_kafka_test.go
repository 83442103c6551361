package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/idem-go/idem/internal/testkit"
)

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
