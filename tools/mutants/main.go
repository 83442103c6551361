// Mutants proves that the rules of a package are tested: it breaks each of them in the
// source, and the package's tests must then fail.
//
//	cd idemhttp && go run ../tools/mutants         breaks every rule of mutants.txt
//	cd idemhttp && go run ../tools/mutants replay  only those that match a regexp
//
// A rule in the list has its name, the file, the text to remove and the text to put in
// its place:
//
//	A replay is marked.
//	reply.go
//	- a.header["Idempotent-Replayed"] = []string{"true"}
//	+
//
// No file is changed. The exit code is 1 if the tests have missed something.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("mutants: ")
	list, err := os.ReadFile("mutants.txt")
	if err != nil {
		log.Fatal(err)
	}
	only, err := regexp.Compile("(?i)" + strings.Join(os.Args[1:], " "))
	if err != nil {
		log.Fatal(err)
	}
	missed := 0
	for block := range strings.SplitSeq(strings.TrimSpace(string(list)), "\n\n") {
		rule, change, _ := strings.Cut(block, "\n")
		if !only.MatchString(rule) {
			continue
		}
		verdict := "tested"
		if err := breakRule(change); err != nil {
			verdict = "MISSED"
			missed++
			log.Print(err)
		}
		fmt.Println(verdict, rule)
	}
	if missed > 0 {
		log.Fatalf("%d rules can be broken without a failing test", missed)
	}
}

// breakRule returns an error unless the tests fail with the change.
func breakRule(change string) error {
	file, texts, _ := strings.Cut(change, "\n- ")
	from, to, ok := strings.Cut(texts, "\n+")
	source, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if n := strings.Count(string(source), from); !ok || n != 1 {
		return fmt.Errorf("%s has %q %d times, not once", file, from, n)
	}
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := writeOverlay(dir, file, strings.Replace(string(source), from, strings.TrimSpace(to), 1))
	if err != nil {
		return err
	}
	out, err := exec.Command("go", "test", "-count=1", "-failfast", "-overlay", overlay, ".").CombinedOutput()
	switch {
	case err == nil:
		return fmt.Errorf("all tests pass without %q in %s", from, file)
	case !strings.Contains(string(out), "--- FAIL") && !strings.Contains(string(out), "panic: "):
		return fmt.Errorf("the tests didn't run: %s", out)
	}
	return nil
}

// writeOverlay writes what makes the go command read text instead of file.
func writeOverlay(dir, file, text string) (string, error) {
	path, err := filepath.Abs(file)
	if err != nil {
		return "", err
	}
	mutant, overlay := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(mutant, []byte(text), 0o600); err != nil {
		return "", err
	}
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {path: mutant}})
	if err != nil {
		return "", err
	}
	return overlay, os.WriteFile(overlay, replace, 0o600)
}
