package redisstore

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

// printed returns the README's code spans that match pattern.
func printed(t *testing.T, pattern string) (spans []string) {
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	for _, span := range regexp.MustCompile("`"+pattern+"`").FindAllString(string(page), -1) {
		spans = append(spans, strings.Trim(span, "`"))
	}
	require.NotEmpty(t, spans, "the README lacks %s", pattern)
	return spans
}

func TestPersistenceOnAServerThatHasClaims(t *testing.T) {
	t.Parallel()
	const claims = 10
	addClaims := func(t *testing.T, s *server) {
		store := New(s.connect(t, ""))
		for range claims {
			require.NoError(t, store.Complete(t.Context(), newClaim(), nil, time.Hour))
		}
	}
	startWithSnapshot := func(t *testing.T) *server {
		s := startServer(t, "--dir", t.TempDir()) // the same folder at each start
		addClaims(t, s)
		s.run(t, "SAVE")
		return s
	}
	claimsAfterCrash := func(t *testing.T, s *server, newFlags string) int {
		s.kill()
		s.args = append(s.args, strings.Fields(newFlags)...)
		s.start(t)
		keys, err := s.connect(t, "").Keys(t.Context(), "idem:*").Result()
		require.NoError(t, err)
		return len(keys)
	}
	appendOnly, fsync := printed(t, `appendonly \w+`)[0], printed(t, `appendfsync \w+`)[0]
	const infoField = `aof_\w+:\w+`
	awaited := printed(t, infoField)

	t.Run("the README's steps keep every claim", func(t *testing.T) {
		s := startWithSnapshot(t)
		s.run(t, "CONFIG SET rdb-key-save-delay 50000") // a slow rewrite, as on a large server, makes the wait matter
		s.run(t, printed(t, `CONFIG SET [\w ]+`)[0])
		client, section := s.connect(t, ""), strings.Fields(printed(t, `INFO \w+`)[0])[1]
		testkit.Eventually(t, "the rewrite has succeeded", func() bool {
			info := client.Info(t.Context(), section).Val()
			return !slices.ContainsFunc(awaited, func(line string) bool { return !strings.Contains(info, line) })
		})
		s.run(t, "CONFIG SET "+fsync) // otherwise Redis postpones its writes while the disk is busy
		addClaims(t, s)
		require.Equal(t, 2*claims, claimsAfterCrash(t, s, "--"+appendOnly+" --"+fsync))
	})
	t.Run("Diagnose advises the same wait", func(t *testing.T) {
		found, err := diagnoseServer(t.Context(), startServer(t).connect(t, ""))
		require.NoError(t, err)
		require.Len(t, found, 1)
		require.Equal(t, awaited, regexp.MustCompile(infoField).FindAllString(found[0].Fix, -1))
	})
	t.Run("the flag alone loses every claim", func(t *testing.T) {
		s := startWithSnapshot(t)
		require.Equal(t, claims, claimsAfterCrash(t, s, ""), "without the flag, Redis loads its snapshot")
		require.Zero(t, claimsAfterCrash(t, s, "--"+appendOnly))
	})
}
