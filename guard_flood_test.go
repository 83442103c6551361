package idem_test

import (
	"log/slog"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/benbjohnson/clock"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

type writerFunc func(line []byte)

func (f writerFunc) Write(line []byte) (int, error) { f(line); return len(line), nil }

func TestAGuardThatForgetsEarlyNamesASizeThatWouldDo(t *testing.T) {
	flood := func(maxTracked int) (warnings []string) {
		var g *idem.Generational
		logger := slog.New(slog.NewTextHandler(writerFunc(func(line []byte) {
			require.Positive(t, g.Stats().EarlyRotations) // which takes each shard's lock
			warnings = append(warnings, string(line))
		}), nil))
		now, ids := clock.NewMock(), new(idSource)
		g = newGuard(t, idem.WithMaxTracked(maxTracked), idem.WithClock(now), idem.WithLogger(logger))
		for range 300 { // 100 ids a second, for ten minutes
			cycle(g, ids, 200)
			now.Add(2 * time.Second)
		}
		return warnings
	}
	warnings := flood(10_000)
	require.Len(t, warnings, 2, "one in five minutes")
	needed, err := strconv.Atoi(regexp.MustCompile(`WithMaxTracked\((\d+)\)`).FindStringSubmatch(warnings[0])[1])
	require.NoError(t, err)
	require.Less(t, needed, 60_000)
	require.Empty(t, flood(needed))
}
