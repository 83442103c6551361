package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

const listName = "mutants.txt"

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

// readLists reads the list of each folder. Without folders, it reads all that it finds.
func readLists(dirs []string) (all []mutant, err error) {
	if len(dirs) == 0 {
		if dirs, err = findLists(); err != nil {
			return nil, err
		}
	}
	for _, dir := range dirs {
		text, err := os.ReadFile(filepath.Join(dir, listName))
		if err != nil {
			return nil, err
		}
		mutants, err := parseList(dir, string(text))
		if err != nil {
			return nil, err
		}
		all = append(all, mutants...)
	}
	return all, nil
}

func findLists() (dirs []string, err error) {
	err = filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case entry.Name() == listName:
			dirs = append(dirs, filepath.Dir(path))
		}
		return nil
	})
	return dirs, err
}

var paragraph = regexp.MustCompile(`.+(\n.+)*`)

func parseList(dir, text string) (mutants []mutant, err error) {
	testDir := dir
	for _, span := range paragraph.FindAllStringIndex(text, -1) {
		block := text[span[0]:span[1]]
		if path, ok := strings.CutPrefix(block, "package: "); ok && !strings.Contains(path, "\n") {
			testDir = filepath.Join(dir, path)
			continue
		}
		line := 1 + strings.Count(text[:span[0]], "\n")
		m := mutant{position: fmt.Sprint(filepath.Join(dir, listName), ":", line), tests: selection{dir: testDir}}
		if err := m.parse(dir, block); err != nil {
			return nil, fmt.Errorf("%s: %w", m.position, err)
		}
		mutants = append(mutants, m)
	}
	return mutants, nil
}

func (m *mutant) parse(dir, block string) error {
	head, change, _ := strings.Cut(block, "\n- ")
	from, to, ok := strings.Cut(change, "\n+")
	lines := strings.Split(head, "\n")
	if !ok || len(lines) < 2 {
		return errors.New(`a mutant needs a rule, a file, a line "- old" and a line "+ new"`)
	}
	m.rule, m.file, m.from, m.to = lines[0], filepath.Join(dir, lines[1]), from, strings.TrimSpace(to)
	for _, line := range lines[2:] {
		switch name, value, _ := strings.Cut(line, ": "); name {
		case "test":
			m.tests.pattern = value
		case "package":
			m.tests.dir = filepath.Join(dir, value)
		default:
			return fmt.Errorf(`%q is neither "test:" nor "package:"`, line)
		}
	}
	return nil
}
