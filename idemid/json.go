package idemid

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// JSON reads the id from a field of a JSON body. Further names descend into nested objects, and
// all names are case-sensitive. The field must be a string, or a number, which is taken as written.
//
// A message has no id if the field is missing or null, or if its body is empty.
func JSON(name string, nested ...string) Func {
	path := append([]string{name}, nested...)
	return func(m Message) (string, error) {
		id, err := textAt(m.Body, path)
		if err != nil {
			return "", fmt.Errorf("idemid: JSON field %q: %w", strings.Join(path, "."), err)
		}
		return warnIfPlaceholder(id), nil
	}
}

func textAt(value []byte, path []string) (string, error) {
	for _, name := range path {
		fields, err := parseObject(value)
		if err != nil {
			return "", err
		}
		value = fields[name]
	}
	return idText(value)
}

// object is a map, since a struct would also take "ID" for "id".
type object map[string]json.RawMessage

// parseObject returns an object without fields for null and for no data.
func parseObject(data []byte) (object, error) {
	var fields object
	if data = withoutBOM(data); len(data) == 0 {
		return fields, nil
	}
	if err := json.Unmarshal(data, &fields); err != nil {
		return nil, fmt.Errorf("not a JSON object: %w", explain(data, err))
	}
	return fields, nil
}

// bom is UTF-8's byte order mark, which some encoders of .NET write.
const bom = "\xef\xbb\xbf"

func hasPrefix(data []byte, prefix string) bool { return bytes.HasPrefix(data, []byte(prefix)) }

func withoutBOM(data []byte) []byte { return bytes.TrimPrefix(data, []byte(bom)) }

// explain adds the cause to the parser's error, which names only a character.
func explain(data []byte, err error) error {
	switch {
	case hasPrefix(data, "\x1f\x8b"):
		return fmt.Errorf("the body is compressed with gzip; decompress it in a Func of your own: %w", err)
	case hasPrefix(data, "\xff\xfe"), hasPrefix(data, "\xfe\xff"), hasPrefix(data, "{\x00"), hasPrefix(data, "\x00{"):
		return fmt.Errorf("the body is UTF-16, but must be UTF-8: %w", err)
	case hasPrefix(data, "\x00") && len(data) >= 5: // a zero byte, and four with the schema's id
		return fmt.Errorf("the body seems to begin with a schema registry's five bytes; remove them, or decode the body, in a Func of your own: %w", err)
	}
	return err
}

func (o object) has(names ...string) bool {
	for _, name := range names {
		if o[name] == nil {
			return false
		}
	}
	return true
}

// texts returns the idText of each of these fields.
func (o object) texts(names ...string) ([]string, error) {
	texts := make([]string, len(names))
	for i, name := range names {
		var err error
		if texts[i], err = o.text(name); err != nil {
			return nil, err
		}
	}
	return texts, nil
}

func (o object) text(name string) (string, error) {
	text, err := idText(o[name])
	if err != nil {
		return "", fmt.Errorf("field %q: %w", name, err)
	}
	return text, nil
}

// idText returns a valid JSON value as an id, and "" for null and for no value.
func idText(value []byte) (string, error) {
	if len(value) == 0 {
		return "", nil
	}
	if first := value[0]; first == '-' || '0' <= first && first <= '9' {
		return string(value), nil // as a float64, large neighbours would be equal
	}
	var text string
	if err := json.Unmarshal(value, &text); err != nil {
		return "", fmt.Errorf("must be a string or a number: %w", err)
	}
	return intact(text)
}

// intact refuses a decoded id with U+FFFD. The decoder puts that in place of any invalid
// character, so different ids would become equal.
func intact(id string) (string, error) {
	if strings.ContainsRune(id, utf8.RuneError) {
		return "", errors.New("the id is not valid Unicode")
	}
	return id, nil
}
