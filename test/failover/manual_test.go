// Package failover tests that work resumes when a machine goes silent, with the settings of docs/failover.md.
package failover

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test reads the source of the rows, since some settings are Go code.
func TestTheRowsHaveExactlyTheManualsSettings(t *testing.T) {
	settings := func(file, row string) map[string]string {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		byClient := map[string]string{}
		for _, match := range regexp.MustCompile(row).FindAllStringSubmatch(string(text), -1) {
			byClient[match[1]] = strings.NewReplacer("`", "", `"`, "").Replace(match[2])
		}
		require.NotEmpty(t, byClient, file)
		return byClient
	}
	require.Equal(t,
		settings("../../docs/failover.md", "(?m)^[|] ([^|]+) [|] (?:none|(`.+`)) [|]$"),
		settings("failover_test.go", `(?m)^\t\{"(.+?)", \w+\((.*)\)\},$`))
}
