// Command docscheck checks the Go code and the links of Markdown files: those that are
// named, or all. Run it from the repository's root.
//
// A Go block that has a package clause is a whole file, and must compile. Any other is an
// excerpt of a .go file of the repository: indentation, alignment and blank lines aside,
// with a line "// ..." where it skips lines.
//
// A relative link must lead to a file or folder, and its anchor to a heading.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("docscheck: ")
	repo, err := readRepository(os.DirFS("."))
	if err != nil {
		log.Fatal(err)
	}
	names := os.Args[1:]
	if len(names) == 0 {
		names = repo.pageNames()
	}
	problems := 0
	for _, name := range names {
		for _, problem := range repo.check(filepath.ToSlash(filepath.Clean(name))) {
			fmt.Println(problem)
			problems++
		}
	}
	fmt.Printf("docscheck: %d problems in %d pages\n", problems, len(names))
	if problems > 0 {
		os.Exit(1)
	}
}
