package main

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func FuzzOutputIsVisible(f *testing.F) {
	for _, text := range []string{hostile, "\xff", "é😀\U000e0001", " padded ", ""} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		require.True(t, isVisible(cell(text)), "%q", cell(text))
		require.True(t, isVisible(escape(text)), "%q", escape(text))

		var line strings.Builder
		var decoded string
		require.NoError(t, writeJSON(&line, text))
		require.True(t, isVisible(strings.TrimSuffix(line.String(), "\n")), "%q", &line)
		require.NoError(t, json.Unmarshal([]byte(line.String()), &decoded))
		require.Equal(t, string([]rune(text)), decoded)
	})
}

func TestATableHoldsBackOnlySomeRows(t *testing.T) {
	for rows, r := range map[int]parkedRow{alignedRows: {}, 2: {Error: strings.Repeat("e", alignedBytes/2)}} {
		var out strings.Builder
		p := newPrinter(&out, false)
		for range rows {
			require.NoError(t, p.print(r))
		}
		require.Equal(t, rows+1, strings.Count(out.String(), "\n"))
	}
}

func TestALongErrorFitsATerminal(t *testing.T) {
	const line = "17  orders  " + errorMark + "publishing to the topic has failed: unknown topic"
	require.Equal(t, "17  orders\n  publishing to the to ...  topic", fit(line, 33))
	require.Equal(t, "17  orders  publishing to the topic has failed: unknown topic", fit(line, 0))
}

func TestErrorsOfDifferentCausesLookDifferent(t *testing.T) {
	table := func(constraints ...string) string {
		var out strings.Builder
		p := newPrinter(&out, false)
		p.width = 80
		for _, name := range constraints {
			text := `ERROR: insert or update on table "orders" violates foreign key constraint "` + name + `_id_fkey" (SQLSTATE 23503)`
			require.NoError(t, p.print(causeRow{Error: cause(text)}))
		}
		require.NoError(t, p.flush())
		return out.String()
	}
	require.Regexp(t, "(?s)customer.*product", table("customer", "product"))
	require.NotContains(t, table("shard1", "shard2"), "shard", "errors of one cause stay short")
}

func TestASlowRunShowsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p := progress{stderr: newMessages(&out, nil), verb: "Moved", noun: "letter", printed: time.Now()}
		p.add(1)
		time.Sleep(progressInterval)
		p.add(1)
		p.add(1)
		require.Equal(t, "Moved 2 letters so far.\n", out.String())
	})
}
