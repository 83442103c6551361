package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// tester runs tests with mutants.
type tester struct {
	baselines map[selection]baseline
}

// baseline is how tests do without a mutant. If they fail then, their failure proves nothing.
type baseline struct {
	took time.Duration
	err  error
}

var failure = regexp.MustCompile(`--- FAIL: (\S+)|(?m)^((?:panic|fatal error): .*)`)

// kill returns the test or the crash that gave the mutant away, or "" if it survived.
func (t tester) kill(m mutant) (killer string, err error) {
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	overlay, err := writeOverlay(dir, m)
	if err != nil {
		return "", err
	}
	base := t.baseline(m.tests)
	if base.err != nil {
		return "", base.err
	}
	// A mutant that makes a test hang is killed too. The margin is for a busy machine.
	timeout := (30*time.Second + 5*base.took).Round(time.Second)
	out, err := m.tests.run("-overlay="+overlay, "-timeout="+timeout.String())
	if err == nil {
		return "", nil
	}
	match := failure.FindStringSubmatch(out)
	if match == nil || strings.Contains(out, "[build failed]") {
		return "", fmt.Errorf("the tests didn't run: %w\n%s", err, out)
	}
	return match[1] + match[2], nil
}

func (t tester) baseline(tests selection) baseline {
	if base, ok := t.baselines[tests]; ok {
		return base
	}
	began := time.Now()
	out, err := tests.run()
	base := baseline{took: time.Since(began)}
	switch {
	case err != nil:
		base.err = fmt.Errorf("the tests fail without the mutant: %w\n%s", err, out)
	case strings.Contains(out, "[no test"):
		base.err = fmt.Errorf("%s has no test that matches %q", tests.dir, tests.pattern)
	}
	t.baselines[tests] = base
	return base
}

// run passes flags in the environment, so that they also apply to a program that the tests build.
func (s selection) run(flags ...string) (string, error) {
	configured, err := exec.Command("go", "env", "GOFLAGS").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOFLAGS: %w", err)
	}
	goFlags := strings.TrimSpace(string(configured))
	for _, flag := range flags {
		goFlags += ` "` + flag + `"`
	}
	cmd := exec.Command("go", "test", ".", "-vet=off", "-tags=synctests,nomsgpack,slow", "-count=1", "-failfast", "-run", s.pattern)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), "GOFLAGS="+goFlags)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// writeOverlay writes what makes the go command read the mutant instead of its file.
func writeOverlay(dir string, m mutant) (string, error) {
	text, err := m.apply()
	if err != nil {
		return "", err
	}
	original, err := filepath.Abs(m.file)
	if err != nil {
		return "", err
	}
	changed, overlay := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(changed, []byte(text), 0o600); err != nil {
		return "", err
	}
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {original: changed}})
	if err != nil {
		return "", err
	}
	return overlay, os.WriteFile(overlay, replace, 0o600)
}
