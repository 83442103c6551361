package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

const shopTests = `package tests

import ("os/exec"; "shop"; "testing")

func TestPrice(t *testing.T) { if shop.Price != 5 { t.Fail() } }
func TestProgram(t *testing.T) { if exec.Command("go", "run", "shop/cmd").Run() != nil { t.Fail() } }
func TestBroken(t *testing.T) { t.Fail() }
`

func TestVerdicts(t *testing.T) {
	testkit.Slow(t)
	t.Setenv("GOWORK", "off")
	t.Chdir(t.TempDir())
	require.NoError(t, os.CopyFS(".", fstest.MapFS{
		"go.mod":             {Data: []byte("module shop\n")},
		"shop.go":            {Data: []byte("package shop\n\nconst Price, Tax = 5, 1\n")},
		"cmd/main.go":        {Data: []byte(`package main; import ("os"; "shop"); func main() { os.Exit(shop.Price - 5) }`)},
		"tests/shop_test.go": {Data: []byte(shopTests)},
	}))
	for _, c := range []struct {
		mutant, only, want string
		check, ok          bool
	}{
		{mutant: "test: Price\n- 5\n+ 6", only: "RULE", want: "killed   mutants.txt:3: A rule. (TestPrice)", ok: true},
		{mutant: "test: Program\n- 5\n+ 6", want: "(TestProgram)", ok: true},
		{mutant: "test: Price\n- 1\n+ 2", want: "SURVIVED"},
		{mutant: "test: Price\n- 5\n+ six", want: "the tests didn't run"},
		{mutant: "- 1\n+ 2", want: "fail without the mutant"},
		{mutant: "test: Gone\n- 5\n+ 6", want: `no test that matches "Gone"`},
		{mutant: "package: .\n- 5\n+ 6", want: ". has no test"},
		{mutant: "- 5\n+ 6", only: "other", want: "no rule matches"},
		{mutant: "- 1\n+", check: true, want: "1 of 1 apply", ok: true},
		{mutant: "- 7\n+ 8", check: true, want: "0 times, not once"},
		{mutant: "- ,\n+", check: true, want: "2 times, not once"},
		{mutant: "- 5", check: true, want: "mutants.txt:3: a mutant needs"},
		{mutant: "tests: Price\n- 5\n+", check: true, want: `"tests: Price" is neither`},
	} {
		require.NoError(t, os.WriteFile("mutants.txt", []byte("package: tests\n\nA rule.\nshop.go\n"+c.mutant+"\n"), 0o600))
		var out strings.Builder
		err := run(&out, []string{"mutants.txt"}, c.only, c.check)
		assert.Equal(t, c.ok, err == nil, c.want)
		assert.Contains(t, fmt.Sprint(out.String(), err), c.want)
	}
}

func FuzzParseList(f *testing.F) {
	f.Add("package: tests\n\nA rule.\nshop.go\ntest: Price\n- 5\n+ 6\n")
	f.Fuzz(func(t *testing.T, text string) {
		mutants, _ := parseList(".", text)
		for _, m := range mutants {
			assert.Contains(t, text, "\n- "+m.from+"\n+")
		}
	})
}
