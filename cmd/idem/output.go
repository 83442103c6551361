package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/creack/pty"
)

// row is a line of output. It is marshaled for --json.
type row interface {
	// columns returns the cells of a table's row, each with its heading.
	columns() []column
}

type column struct{ heading, text string }

// A table holds back so many rows or bytes, to align their columns.
const (
	alignedRows  = 1000
	alignedBytes = 1 << 20
)

// printer writes rows as a table or as JSON, in constant memory.
type printer struct {
	out   *bufio.Writer
	table *tabwriter.Writer // nil for JSON
	lines bytes.Buffer      // that table has aligned
	width int               // of the terminal, or 0
	rows  int
	held  int // bytes in table
}

func newPrinter(w io.Writer, asJSON bool) *printer {
	p := &printer{out: bufio.NewWriter(w)}
	if !asJSON {
		p.table = tabwriter.NewWriter(&p.lines, 0, 0, 2, ' ', 0)
	}
	if file, ok := w.(*os.File); ok {
		_, p.width, _ = pty.Getsize(file) // a file or a pipe has none
	}
	return p
}

// list calls produce with a function that prints a row, and returns how many it has printed. The
// rows before an error are printed too.
func (a *app) list(produce func(print func(row) error) error) (rows int, err error) {
	p := newPrinter(os.Stdout, a.json)
	err = produce(p.print)
	return p.rows, cmp.Or(err, p.flush())
}

// printRows is list for rows that are at hand.
func printRows[R row](p *printer, rows []R) error {
	for _, r := range rows {
		if err := p.print(r); err != nil {
			return err
		}
	}
	return p.flush()
}

func (p *printer) print(r row) error {
	p.rows++
	if p.table == nil {
		return outputError(writeJSON(p.out, r))
	}
	var headings, cells []string
	for _, c := range r.columns() {
		headings, cells = append(headings, c.heading), append(cells, cell(c.text))
	}
	if last := len(cells) - 1; headings[last] == "ERROR" {
		cells[last] = errorMark + cells[last]
	}
	if p.rows == 1 {
		fmt.Fprintln(p.table, strings.Join(headings, "\t"))
	}
	n, err := fmt.Fprintln(p.table, strings.Join(cells, "\t"))
	if p.held += n; err == nil && (p.rows%alignedRows == 0 || p.held > alignedBytes) {
		return p.flush()
	}
	return outputError(err)
}

func (p *printer) flush() error {
	p.held = 0
	if p.table != nil {
		if err := p.table.Flush(); err != nil {
			return err
		}
	}
	fmt.Fprint(p.out, fit(p.lines.String(), p.width)) // Flush returns the error
	p.lines.Reset()
	return outputError(p.out.Flush())
}

// errorMark precedes an error at the end of a row. No cell has a control character.
const errorMark = "\x00"

const errorIndent, errorGap = "  ", " ... "

// fit moves the error of each row that is too wide to a line of its own. It shortens the error to that
// line, unless errors of different causes would then look the same.
func fit(table string, width int) string {
	const minWidth = 20
	if width < minWidth {
		return strings.ReplaceAll(table, errorMark, "")
	}
	lines := strings.Split(table, "\n")
	seen, ambiguous := map[string]cause{}, map[string]bool{} // by shortened error
	for _, line := range lines {
		_, text, _ := strings.Cut(line, errorMark)
		short, cause := shorten(text, width), causeOf(text)
		if other, ok := seen[short]; ok && other != cause {
			ambiguous[short] = true
		}
		seen[short] = cause
	}
	for i, line := range lines {
		start, text, marked := strings.Cut(line, errorMark)
		if marked && utf8.RuneCountInString(start+text) > width {
			start = strings.TrimRight(start, " ") + "\n" + errorIndent
		}
		if short := shorten(text, width); !ambiguous[short] {
			text = short
		}
		lines[i] = start + text
	}
	return strings.Join(lines, "\n")
}

// shorten keeps the start and the end of an error, either of which may have the cause.
func shorten(text string, width int) string {
	runes := []rune(text)
	if len(errorIndent)+len(runes) <= width {
		return text
	}
	room := width - len(errorIndent+errorGap)
	tail := room / 4
	return string(runes[:room-tail]) + errorGap + string(runes[len(runes)-tail:])
}

func outputError(err error) error {
	if errors.Is(err, syscall.EPIPE) {
		return exitError{err, exitClosedPipe}
	}
	return err
}

// report prints how many things a command has changed, as in "Discarded 2 messages."
func (a *app) report(verb string, count int64, noun string) error {
	if a.json {
		return outputError(writeJSON(os.Stdout, map[string]int64{strings.ToLower(verb): count}))
	}
	_, err := fmt.Printf("%s %s.\n", verb, counted(count, noun))
	return outputError(err)
}

func counted[N int | int64](count N, noun string) string {
	if count == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", count, noun)
}

// writeJSON escapes more than encoding/json does: terminals also act on DEL, the C1 controls and
// the marks of writing direction.
func writeJSON(w io.Writer, value any) error {
	var plain, line bytes.Buffer
	encoder := json.NewEncoder(&plain)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return err
	}
	for _, r := range plain.String() {
		if r == '\n' || strconv.IsGraphic(r) {
			line.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&line, `\u%04x`, unit)
		}
	}
	_, err := line.WriteTo(w)
	return err
}

// cell returns a text as it is, or quoted if it has characters that can't be seen.
func cell(text string) string {
	switch {
	case text == "":
		return "-"
	case !isVisible(text), strings.TrimSpace(text) != text:
		return strconv.QuoteToGraphic(text)
	}
	return text
}

func isVisible(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsGraphic(r) })
}

// escape replaces the characters that can't be seen with Go's escapes.
func escape(text string) string {
	var escaped strings.Builder
	for text != "" {
		_, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		if !isVisible(char) {
			char = quotedContent(char)
		}
		escaped.WriteString(char)
		text = text[size:]
	}
	return escaped.String()
}

// seconds is a duration that JSON has as a number of seconds.
type seconds time.Duration

func (s seconds) MarshalJSON() ([]byte, error) {
	return json.Marshal(time.Duration(s).Round(time.Millisecond).Seconds())
}

func (s seconds) String() string { return time.Duration(s).Round(time.Second).String() }

func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// content is the headers, properties and body of a message. Rows have it only with --body.
type content struct {
	Headers          map[string]string `json:"headers,omitempty"`
	HeadersBase64    map[string][]byte `json:"headers_base64,omitempty"`
	Properties       map[string]string `json:"properties,omitempty"`
	PropertiesBase64 map[string][]byte `json:"properties_base64,omitempty"`
	Body             *string           `json:"body,omitempty"`
	BodyBase64       []byte            `json:"body_base64,omitempty"`

	cells []column
}

// newContent takes nil for the properties of a kind of message that has none.
func newContent(properties, headers map[string]string, body []byte) *content {
	c := &content{cells: []column{{"HEADERS", formatPairs(headers)}, {"BODY", string(body)}}}
	if properties != nil {
		c.cells = slices.Insert(c.cells, 0, column{"PROPERTIES", formatPairs(properties)})
	}
	c.Headers, c.HeadersBase64 = splitBinary(headers)
	c.Properties, c.PropertiesBase64 = splitBinary(properties)
	if utf8.Valid(body) {
		c.Body = new(string(body))
	} else {
		c.BodyBase64 = body
	}
	return c
}

// splitBinary sets apart the values that a JSON string would damage. Such names get Go's escapes.
func splitBinary(pairs map[string]string) (texts map[string]string, binary map[string][]byte) {
	texts, binary = map[string]string{}, map[string][]byte{}
	for name, value := range pairs {
		if !utf8.ValidString(name) {
			name = escape(name)
		}
		if utf8.ValidString(value) {
			texts[name] = value
		} else {
			binary[name] = []byte(value)
		}
	}
	return texts, binary
}

func formatPairs(pairs map[string]string) string {
	if len(pairs) == 0 {
		return ""
	}
	return strings.TrimPrefix(fmt.Sprintf("%q", pairs), "map")
}

func (c *content) columns() []column {
	if c == nil {
		return nil
	}
	return c.cells
}
