package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

const output = "cpu: AMD EPYC\n" +
	"BenchmarkRun/of-32-2   \t  10\t  900 ns/op\t  1.25 idem/loop\n" +
	"BenchmarkRun/of-32-2   \t  10\t  100 ns/op\t  1.25 idem/loop\n" +
	"BenchmarkRun/of-32-2   \tINFO 3 messages\n  10\t  200 ns/op\t  1.25 idem/loop\n" +
	"BenchmarkPeers-2\t1\t 7 a-ns/id\t 5 b-ns/id\t 3 c-ns/id\n" +
	"PASS\n"

func TestResults(t *testing.T) {
	r := parseResults(output, 2)
	require.Equal(t, "AMD EPYC", r.cpu)

	median, err := r.Get("Run/of-32", "ns/op")
	require.NoError(t, err)
	require.Equal(t, figure(200), median)

	fastest, err := r.Fastest("Peers", "a", "b")
	require.NoError(t, err)
	require.Equal(t, figure(5), fastest)

	_, err = r.Get("Run/of-32", "B/op")
	require.EqualError(t, err, "no B/op from BenchmarkRun/of-32")
}

func FuzzLogsDoNotChangeResults(f *testing.F) {
	f.Add("Benchmark\n1\t2 x\n")
	f.Fuzz(func(t *testing.T, logged string) {
		values := parseResults(logged+"\n"+output, 2).values[metric{"Peers", "c-ns/id"}]
		require.Equal(t, figure(3), values[len(values)-1])
	})
}

func TestFiguresHaveThreeDigits(t *testing.T) {
	for f, want := range map[figure]string{0: "0", 0.20449: "0.204", 52.14: "52.1", 999.7: "1,000", 123456: "123,000", 1234567: "1,230,000"} {
		require.Equal(t, want, f.String())
	}
}

func TestOnlyTheNamedSectionIsReplaced(t *testing.T) {
	const other = "prose <!-- bench:b -->kept<!-- /bench -->"
	page, err := replaceSection("title <!-- bench:a -->old<!-- /bench -->"+other, "a", "new\n")
	require.NoError(t, err)
	require.Equal(t, "title <!-- bench:a -->\n\nnew\n\n<!-- /bench -->"+other, page)

	for _, broken := range []string{other, "<!-- bench:a -->", "<!-- bench:a -->" + other} {
		_, err := replaceSection(broken, "a", "new")
		require.ErrorContains(t, err, "<!-- bench:a -->")
	}
}

func TestThePageAndTheTemplatesHaveTheSameSections(t *testing.T) {
	page, err := os.ReadFile("../../../" + pagePath)
	require.NoError(t, err)
	files, err := templates.ReadDir("sections")
	require.NoError(t, err)
	names := sectionNames(string(page))
	require.Len(t, names, len(files))
	for _, name := range names {
		_, err := new(section).parse(name)
		require.NoError(t, err)
	}
}
