// Mutants shows that rules are tested: it breaks each in the source, and a test must then fail.
// It changes no file.
//
//	go run ./test/tools/mutants LIST…               all rules of the lists
//	go run ./test/tools/mutants -run replay LIST…   the rules that match
//	go run ./test/tools/mutants -check LIST…        only see that each mutant still applies
//
// In a list, blank lines separate the mutants. Each has its rule, a file, a text that stands once
// in that file, and its replacement. Both texts may go on over more lines.
//
//	A replay is marked.
//	idemhttp/reply.go
//	test: TestReplay
//	package: test/routers
//	- resp.header["Idempotent-Replayed"] = []string{"true"}
//	+
//
// Paths begin at the root. The line "test:" is optional, and saves time: it is the -run of
// go test. So is "package:", whose default is the root. A line "package:" between blank
// lines changes that default for the rest of the list.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
)

func main() {
	check := flag.Bool("check", false, "run no tests: only see that each mutant still applies")
	pattern := flag.String("run", "", "only the rules that match this `regexp`, in any case")
	flag.Parse()
	if err := run(os.Stdout, flag.Args(), *pattern, *check); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(out io.Writer, lists []string, pattern string, check bool) error {
	only, err := regexp.Compile("(?i)" + pattern)
	if err != nil {
		return err
	}
	mutants, err := readLists(lists)
	if err != nil {
		return err
	}
	mutants = slices.DeleteFunc(mutants, func(m mutant) bool { return !only.MatchString(m.rule) })
	switch {
	case len(mutants) == 0:
		return fmt.Errorf("no rule matches %q", pattern)
	case check:
		return checkAll(out, mutants)
	}
	return killAll(out, mutants)
}

func checkAll(out io.Writer, mutants []mutant) error {
	var errs []error
	for _, m := range mutants {
		if _, err := m.apply(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", m.position, err))
		}
	}
	fmt.Fprintf(out, "mutants: %d of %d apply\n", len(mutants)-len(errs), len(mutants))
	return errors.Join(errs...)
}

func killAll(out io.Writer, mutants []mutant) error {
	survived, broken := 0, 0
	t := tester{baselines: make(map[selection]baseline)}
	for _, m := range mutants {
		switch killer, err := t.kill(m); {
		case err != nil:
			broken++
			fmt.Fprintf(out, "ERROR    %s: %s\n%v\n", m.position, m.rule, err)
		case killer == "":
			survived++
			fmt.Fprintf(out, "SURVIVED %s: %s\n", m.position, m.rule)
		default:
			fmt.Fprintf(out, "killed   %s: %s (%s)\n", m.position, m.rule, killer)
		}
	}
	if survived+broken > 0 {
		return fmt.Errorf("of %d, %d survived and %d could not be tested", len(mutants), survived, broken)
	}
	fmt.Fprintf(out, "mutants: all %d were killed\n", len(mutants))
	return nil
}
