package main

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/text"
)

// page is what gets checked of a Markdown file.
type page struct {
	goBlocks []passage
	links    []passage
	anchors  map[string]bool
}

type passage struct {
	line int
	text string
}

func parsePage(markdown []byte) page {
	p := page{anchors: make(map[string]bool)}
	at := func(node ast.Node, text []byte) passage {
		return passage{1 + bytes.Count(markdown[:max(0, node.Pos())], []byte("\n")), string(text)}
	}
	parser := goldmark.New(goldmark.WithExtensions(extension.Table, extension.Footnote)).Parser()
	walk(parser.Parse(text.NewReader(markdown)), func(node ast.Node) {
		switch node := node.(type) {
		case *ast.FencedCodeBlock:
			if language := strings.ToLower(string(node.Language(markdown))); language == "go" || language == "golang" {
				p.goBlocks = append(p.goBlocks, at(node, node.Lines().Value(markdown)))
			}
		case *ast.Link:
			p.links = append(p.links, at(node, node.Destination))
		case *ast.Image:
			p.links = append(p.links, at(node, node.Destination))
		case *ast.Heading:
			p.addAnchor(plainText(node, markdown))
		}
	})
	return p
}

var punctuation = regexp.MustCompile(`[^\pL\pM\pN_ -]`)

// addAnchor names a heading as GitHub does, which numbers those that repeat.
func (p page) addAnchor(heading string) {
	slug := strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
	anchor := slug
	for n := 1; p.anchors[anchor]; n++ {
		anchor = fmt.Sprintf("%s-%d", slug, n)
	}
	p.anchors[anchor] = true
}

func plainText(node ast.Node, markdown []byte) string {
	var plain strings.Builder
	walk(node, func(node ast.Node) {
		if leaf, ok := node.(*ast.Text); ok {
			plain.Write(leaf.Value(markdown))
		}
	})
	return plain.String()
}

func walk(node ast.Node, visit func(ast.Node)) {
	visit(node)
	for child := node.FirstChild(); child != nil; child = child.NextSibling() {
		walk(child, visit)
	}
}
