// Package compat tests that today's code reads what each release has stored.
//
// Each folder of testdata was written by the release it is named after: scripts/compat
// runs these tests with -record in that release's source tree. Never edit a fixture.
// One that equals an earlier release's is left out. command.json is for a test of cmd/idem.
package compat

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

var recordDir = flag.String("record", "", "write fixtures to this folder instead of checking them")

// withFixture calls check with each release's fixture of that name. With -record it
// saves what record returns.
func withFixture[T any](t *testing.T, name string, record func(*testing.T) T, check func(*testing.T, T)) {
	t.Helper()
	if *recordDir != "" {
		data, err := json.MarshalIndent(record(t), "", "\t")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*recordDir, name+".json"), append(data, '\n'), 0o644))
		return
	}
	eachFixture(t, name, check)
}

func eachFixture[T any](t *testing.T, name string, check func(*testing.T, T)) {
	t.Helper()
	files, err := filepath.Glob("testdata/*/" + name + ".json")
	require.NoError(t, err)
	require.NotEmpty(t, files, "no release has recorded %s", name)
	for _, file := range files {
		t.Run(filepath.Base(filepath.Dir(file)), func(t *testing.T) {
			data, err := os.ReadFile(file)
			require.NoError(t, err)
			var fixture T
			require.NoError(t, json.Unmarshal(data, &fixture))
			check(t, fixture)
		})
	}
}

// requireUnchanged checks that compute returns what it returned in each release.
func requireUnchanged[T any](t *testing.T, name string, compute func(*testing.T) T) {
	t.Helper()
	withFixture(t, name, compute, func(t *testing.T, released T) { require.Equal(t, released, compute(t)) })
}
