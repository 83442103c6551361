package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
)

// mutant is a change of the source that breaks a rule.
type mutant struct {
	position string // in its list
	rule     string
	file     string
	from, to string
	tests    selection
}

// selection is some tests of one package.
type selection struct{ dir, pattern string }

// apply returns the changed text of the file.
func (m mutant) apply() (string, error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(source), m.from); n != 1 {
		return "", fmt.Errorf("%s has %q %d times, not once", m.file, m.from, n)
	}
	return strings.Replace(string(source), m.from, m.to, 1), nil
}

func readLists(files []string) (all []mutant, err error) {
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		mutants, err := parseList(file, string(text))
		if err != nil {
			return nil, err
		}
		all = append(all, mutants...)
	}
	return all, nil
}

var paragraph = regexp.MustCompile(`.+(\n.+)*`)

func parseList(file, text string) (mutants []mutant, err error) {
	testDir := "."
	for _, span := range paragraph.FindAllStringIndex(text, -1) {
		block := text[span[0]:span[1]]
		if path, ok := strings.CutPrefix(block, "package: "); ok && !strings.Contains(path, "\n") {
			testDir = path
			continue
		}
		line := 1 + strings.Count(text[:span[0]], "\n")
		m := mutant{position: fmt.Sprint(file, ":", line), tests: selection{dir: testDir}}
		if err := m.parse(block); err != nil {
			return nil, fmt.Errorf("%s: %w", m.position, err)
		}
		mutants = append(mutants, m)
	}
	return mutants, nil
}

func (m *mutant) parse(block string) error {
	head, change, _ := strings.Cut(block, "\n- ")
	from, to, ok := strings.Cut(change, "\n+")
	lines := strings.Split(head, "\n")
	if !ok || len(lines) < 2 {
		return errors.New(`a mutant needs a rule, a file, a line "- old" and a line "+ new"`)
	}
	m.rule, m.file, m.from, m.to = lines[0], lines[1], from, strings.TrimSpace(to)
	for _, line := range lines[2:] {
		switch name, value, _ := strings.Cut(line, ": "); name {
		case "test":
			m.tests.pattern = value
		case "package":
			m.tests.dir = value
		default:
			return fmt.Errorf(`%q is neither "test:" nor "package:"`, line)
		}
	}
	return nil
}
