package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"
)

// repository is what pages may quote and link to.
type repository struct {
	files   fs.FS
	pages   map[string]page
	sources []source
}

func readRepository(files fs.FS) (*repository, error) {
	repo := &repository{files: files, pages: make(map[string]page)}
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && (name == ".git" || name == ".tools") {
			return fs.SkipDir
		}
		ext := path.Ext(name)
		if entry.IsDir() || ext != ".md" && ext != ".go" {
			return nil
		}
		data, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		if ext == ".md" {
			repo.pages[name] = parsePage(data)
		} else {
			repo.sources = append(repo.sources, source{name, codeLines(string(data))})
		}
		return nil
	})
	return repo, err
}

func (r *repository) pageNames() []string { return slices.Sorted(maps.Keys(r.pages)) }

// check returns the problems of a page, each with its file and line.
func (r *repository) check(name string) []error {
	page, ok := r.pages[name]
	if !ok {
		return []error{fmt.Errorf("%s: no such Markdown file; name it from the repository's root", name)}
	}
	var problems []error
	for _, block := range page.goBlocks {
		if err := checkCode(block.text, r.sources); err != nil {
			problems = append(problems, fmt.Errorf("%s:%d: %w", name, block.line, err))
		}
	}
	for _, link := range page.links {
		if err := r.checkLink(name, link.text); err != nil {
			problems = append(problems, fmt.Errorf("%s:%d: link %s: %w", name, link.line, link.text, err))
		}
	}
	return problems
}

// checkLink resolves a link as GitHub does. Links to other sites are not followed.
func (r *repository) checkLink(from, destination string) error {
	link, err := url.Parse(destination)
	if err != nil {
		return err
	}
	var target string
	switch {
	case link.Scheme != "" || link.Host != "":
		return nil
	case link.Path == "":
		target = from
	case strings.HasPrefix(link.Path, "/"):
		target = path.Join(".", link.Path)
	default:
		target = path.Join(path.Dir(from), link.Path)
	}
	info, err := fs.Stat(r.files, target)
	if err != nil {
		return fmt.Errorf("the repository has no %s", target)
	}
	if info.IsDir() {
		target = path.Join(target, "README.md")
	}
	switch {
	case link.Fragment == "" || r.pages[target].anchors[link.Fragment]:
		return nil
	case path.Ext(target) != ".md":
		return errors.New("only an anchor in Markdown can be checked: link to the whole file")
	default:
		return fmt.Errorf("%s has no such heading", target)
	}
}
