package idemotel_test

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/stretchr/testify/require"
)

// allMetrics returns a scrape that has every metric.
func allMetrics(t *testing.T) string {
	scrape, ctx := scraped(t), t.Context()
	guard, err := idemstore.NewGuard(idemstore.NewMemory(), "billing")
	require.NoError(t, err)
	require.NoError(t, idemotel.Watch("orders", guard))
	require.NoError(t, idemotel.WatchReceiver(ctx, "orders", busy))
	require.NoError(t, idemotel.WatchOutbox(ctx, new(fixedOutbox)))
	idemotel.ObserveRelay()(ctx, idemoutbox.Event{Result: idemoutbox.Published})
	for _, system := range []string{"", "rabbitmq"} {
		idemotel.Observe()(ctx, idem.Event{Result: idem.Handled, System: system, Name: "orders", Reason: "duplicate", Duration: time.Second, SentAt: time.Now()})
	}
	return scrape()
}

func readDoc(t *testing.T, name string) string {
	if _, err := os.Stat("../../go.work"); err != nil {
		t.Skip("the module is outside its repository")
	}
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

// findAll returns the first group of each match. There must be one.
func findAll(t *testing.T, pattern, text string) (found []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	require.NotEmpty(t, found, pattern)
	return found
}

// missing returns the names that aren't among the known ones, so that a failure prints only those.
func missing(names, known []string) []string {
	distinct := slices.Compact(slices.Sorted(slices.Values(names)))
	return slices.DeleteFunc(distinct, func(name string) bool { return slices.Contains(known, name) })
}

func TestDashboardAndAlertsUseOnlyNamesThatExist(t *testing.T) {
	const name = `\b((?:idem|messaging|http)_\w+)`
	exported := findAll(t, name, allMetrics(t))
	dashboard := readDoc(t, "../../docs/grafana.json")
	require.True(t, json.Valid([]byte(dashboard)))
	used := findAll(t, name, dashboard+readDoc(t, "../../docs/alerts.yaml"))
	require.Empty(t, missing(used, exported), "idemotel exports no such metrics or labels")
}

func TestEachPanelHasTheOptionsThatGrafanaRequires(t *testing.T) {
	dashboard := readDoc(t, "../../docs/grafana.json")
	require.Equal(t, 1, strings.Count(dashboard, `"annotations":`), "the dashboard itself needs this field")
	panels := len(findAll(t, `"type": "(timeseries)"`, dashboard))
	for _, option := range []string{"displayMode", "placement", "showLegend", "calcs", "sort"} {
		require.Equal(t, panels, strings.Count(dashboard, `"`+option+`":`), "panels with %s", option)
	}
}

func TestREADMEListsEveryMetric(t *testing.T) {
	readme := strings.ReplaceAll(readDoc(t, "README.md"), ".", "_")
	metrics := findAll(t, `# TYPE (\w+?)(?:_total|_seconds)? `, allMetrics(t))
	require.ElementsMatch(t, metrics, findAll(t, "(?m)^\\| `(\\w+)` \\|", readme))
}

func TestEachAlertLeadsToItsCure(t *testing.T) {
	sections := make(map[string]string) // by their anchors
	for _, section := range strings.Split(readDoc(t, "../../docs/runbook.md"), "\n## ") {
		heading, text, _ := strings.Cut(section, "\n")
		sections[strings.NewReplacer(" ", "-", "?", "", "'", "").Replace(strings.ToLower(heading))] = text
	}
	rules := strings.Split(readDoc(t, "../../docs/alerts.yaml"), "- alert: ")[1:]
	require.NotEmpty(t, rules)
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		require.Regexp(t, `labels: {severity: (critical|warning)}`, rule)
		anchor := findAll(t, `runbook_url: https://github.com/idem-go/idem/blob/main/docs/runbook.md#(\S+)`, rule)[0]
		named := findAll(t, "`(Idem\\w+)`", sections[anchor])
		require.Contains(t, named, name, "the alerts in the runbook's section #%s", anchor)
	}
}
