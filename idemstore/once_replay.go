package idemstore

import (
	"bytes"
	"context"
	"encoding"
	"encoding/json"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	"github.com/idem-go/idem/internal/logging"
)

// This file finds the results of Once that a later call wouldn't get back. It doesn't use
// reflect.DeepEqual, which tells a time.Time or an empty slice from its own replay.

// replayChecks has a *replayCheck for each reflect.Type of a result.
var replayChecks sync.Map

type replayCheck struct {
	warned atomic.Bool
	large  atomic.Int64 // how many large results there have been
}

// The check costs about as much as encoding, so of the large results it takes the first, and a sample.
const (
	largeResult  = 1 << 10
	largeSampled = 32
)

func warnOfReplay[T any](ctx context.Context, result T, stored []byte) {
	resultType := reflect.TypeFor[T]()
	entry, _ := replayChecks.LoadOrStore(resultType, new(replayCheck))
	check := entry.(*replayCheck)
	if check.warned.Load() || len(stored) > largeResult && check.large.Add(1)%largeSampled != 1 {
		return
	}
	warn := func(text string, attrs ...any) {
		if !check.warned.Swap(true) {
			logging.Log(ctx, nil, slog.LevelWarn, text, append([]any{"type", resultType.String()}, attrs...)...)
		}
	}
	const changed = "idemstore: a result of Once is changed by JSON, so retries get another value"
	replay, err := decodeResult[T](stored)
	if err != nil {
		warn("idemstore: a result of Once can't be decoded, so retries get ErrNoResult", "error", err)
	} else if lost := lostInJSON(reflect.ValueOf(&result), 0); lost != "" {
		warn(changed, "lost", lost, "hint", "export each field, give the type MarshalJSON and UnmarshalJSON, or return a []byte")
	} else if again, _ := encodeResult(replay); !equalJSON(stored, again) {
		warn(changed, "hint", "an interface rounds large integers, so use a typed field; check any UnmarshalJSON method too")
	}
}

// maxDepth ends a cycle that json.Marshal hasn't met, as in a field that another one hides by its JSON name.
const maxDepth = 10_000

// lostInJSON names a part of v that encoding/json doesn't write as it is, or returns "".
func lostInJSON(v reflect.Value, depth int) (lost string) {
	if depth > maxDepth {
		return "a field with a cycle"
	}
	if !v.IsValid() || encodesItself(v) {
		return ""
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return lostInJSON(v.Elem(), depth+1)
	case reflect.Struct:
		return lostField(v, depth)
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			return "a string that isn't UTF-8"
		}
	case reflect.Slice, reflect.Array, reflect.Map:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return ""
		}
		for _, element := range v.Seq2() {
			if lost = lostInJSON(element, depth+1); lost != "" {
				return lost
			}
		}
	}
	return ""
}

func lostField(v reflect.Value, depth int) (lost string) {
	// The unexported fields of a protobuf message are caches.
	_, isProtobuf := v.Type().FieldByName("sizeCache")
	for _, field := range reflect.VisibleFields(v.Type()) {
		value, err := v.FieldByIndexErr(field.Index)
		switch {
		case err != nil, value.IsZero(), isProtobuf && !field.IsExported():
		case field.Anonymous && reflect.Indirect(value).Kind() == reflect.Struct && field.Tag.Get("json") != "-": // its fields follow
		case !field.IsExported(), field.Tag.Get("json") == "-":
			return "the field " + field.Name + " of " + v.Type().String()
		default:
			if lost = lostInJSON(value, depth+1); lost != "" {
				return lost
			}
		}
	}
	return ""
}

// usesJSONv2 says whether encoding/json is built on its version 2, which calls two more methods. That
// is the default since Go 1.27.
var usesJSONv2 = reflect.TypeFor[json.RawMessage]().PkgPath() == "encoding/json/jsontext"

// encodesItself reports whether json.Marshal calls a method of v.
func encodesItself(v reflect.Value) bool {
	t := v.Type()
	if v.CanAddr() && t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}
	if usesJSONv2 {
		if _, ok := t.MethodByName("MarshalJSONTo"); ok || t.Implements(reflect.TypeFor[encoding.TextAppender]()) {
			return true
		}
	}
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

// equalJSON ignores the order of keys, since a struct in an interface is replayed as a map.
func equalJSON(a, b []byte) bool {
	parse := func(text []byte) (tree any) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		_ = decoder.Decode(&tree) // json.Marshal wrote the text, or it is empty
		return tree
	}
	return bytes.Equal(a, b) || reflect.DeepEqual(parse(a), parse(b))
}
