package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// The rules have their own tests, which Prometheus's promtool runs.
func TestAlerts(t *testing.T) { runPromtool(t, "test", "rules", "alerts_test.yaml") }

func TestEveryAlertHasAFault(t *testing.T) {
	rules, err := os.ReadFile("../../docs/alerts.yaml")
	require.NoError(t, err)
	var alerts, played []string
	for _, match := range regexp.MustCompile(`alert: (\w+)`).FindAllSubmatch(rules, -1) {
		alerts = append(alerts, string(match[1]))
	}
	for _, f := range faults(t.Context(), new(shop), nil) {
		played = append(played, f.alerts...)
	}
	require.ElementsMatch(t, alerts, played)
}

func TestTheQueriesOfTheDashboardAreValid(t *testing.T) {
	text, err := os.ReadFile("../../docs/grafana.json")
	require.NoError(t, err)
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(t, json.Unmarshal(text, &dashboard))
	require.NotEmpty(t, dashboard.Panels)
	rules := []byte("groups:\n- name: dashboard\n  rules:\n")
	for i, panel := range dashboard.Panels {
		for j, target := range panel.Targets {
			rules = fmt.Appendf(rules, "  - {record: query_%d_%d, expr: %q}\n", i, j, strings.ReplaceAll(target.Expr, "$__rate_interval", "5m"))
		}
	}
	file := t.TempDir() + "/rules.yaml"
	require.NoError(t, os.WriteFile(file, rules, 0o600))
	runPromtool(t, "check", "rules", file)
}

func runPromtool(t *testing.T, args ...string) {
	t.Helper()
	promtool := testkit.Program(t, "promtool")
	if out, err := exec.CommandContext(t.Context(), promtool, args...).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
