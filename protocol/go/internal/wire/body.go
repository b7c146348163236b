package wire

// This file writes a request once, for either transport. encoding/json cannot do that: it has no way to leave a payload
// out, and it scans each one again after writing it.

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"
)

// A Body is the JSON of a request, with a gap for each payload. It refers to the payloads, and has no copy of them.
type Body struct {
	text []byte
	gaps []gap
	// hasEncoding means that the route has payloads in its answer, whose form the request may choose.
	hasEncoding bool
}

type gap struct {
	at      int
	payload Data
}

// Encode writes a request of this package. It replaces the bytes of a string that are not UTF-8.
func Encode(request Request) Body {
	value := reflect.ValueOf(request)
	b := Body{text: make([]byte, 0, 256)}
	b.write(value)
	for _, f := range fieldsOf(value.Type()) {
		b.hasEncoding = b.hasEncoding || f.label == `"encoding":`
	}
	return b
}

// Verbatim returns a body that is this JSON.
func Verbatim(text []byte) Body { return Body{text: text} }

// RawBytes is the size of the body on a stream, without the few bytes that name each payload.
func (b *Body) RawBytes() int {
	size := len(b.text)
	for _, g := range b.gaps {
		size += len(g.payload)
	}
	return size
}

// Inline returns the body of an HTTP request.
func (b *Body) Inline() []byte {
	size := len(b.text)
	for _, g := range b.gaps {
		size += g.payload.JSONBytesMax()
	}
	return b.appendFilled(make([]byte, 0, size), Data.appendJSON)
}

// AppendRawJSON appends the JSON of a frame, which names the payloads that AppendData appends. With asksForRaw, those
// of the answer are raw too.
func (b *Body) AppendRawJSON(text []byte, asksForRaw bool) []byte {
	start := 0
	text = b.appendFilled(text, func(payload Data, text []byte) []byte {
		text = strconv.AppendInt(append(text, `{"raw":[`...), int64(start), 10)
		text = strconv.AppendInt(append(text, ','), int64(len(payload)), 10)
		start += len(payload)
		return append(text, `]}`...)
	})
	if asksForRaw && b.hasEncoding {
		// Each such request has another member, so the comma is right.
		text = append(text[:len(text)-1], `,"encoding":"raw"}`...)
	}
	return text
}

// AppendData appends the data of a frame.
func (b *Body) AppendData(frame []byte) []byte {
	for _, g := range b.gaps {
		frame = append(frame, g.payload...)
	}
	return frame
}

func (b *Body) appendFilled(text []byte, fill func(payload Data, text []byte) []byte) []byte {
	copied := 0
	for _, g := range b.gaps {
		text = fill(g.payload, append(text, b.text[copied:g.at]...))
		copied = g.at
	}
	return append(text, b.text[copied:]...)
}

func (b *Body) write(value reflect.Value) {
	switch value.Kind() {
	case reflect.Pointer:
		b.write(value.Elem())
	case reflect.Bool:
		b.text = strconv.AppendBool(b.text, value.Bool())
	case reflect.Int, reflect.Int64:
		b.text = strconv.AppendInt(b.text, value.Int(), 10)
	case reflect.Uint64:
		b.text = strconv.AppendUint(b.text, value.Uint(), 10)
	case reflect.String:
		b.text = AppendString(b.text, value.String())
	case reflect.Slice:
		b.writeSlice(value)
	case reflect.Map:
		b.text = append(b.text, '{')
		for name, element := range value.Seq2() {
			b.text = append(AppendString(b.text, name.String()), ':')
			b.write(element)
			b.text = append(b.text, ',')
		}
		b.closeWith('}')
	case reflect.Struct:
		b.text = append(b.text, '{')
		b.writeFields(value)
		b.closeWith('}')
	default:
		panic(fmt.Sprintf("a request has a field of the type %v", value.Type()))
	}
}

func (b *Body) writeSlice(value reflect.Value) {
	if value.Type() == reflect.TypeFor[Data]() {
		b.gaps = append(b.gaps, gap{at: len(b.text), payload: value.Bytes()})
		return
	}
	b.text = append(b.text, '[')
	for i := range value.Len() {
		b.write(value.Index(i))
		b.text = append(b.text, ',')
	}
	b.closeWith(']')
}

func (b *Body) writeFields(object reflect.Value) {
	for i, f := range fieldsOf(object.Type()) {
		switch value := object.Field(i); {
		case f.isEmbedded:
			b.writeFields(value)
		case !f.isOptional || !value.IsZero():
			b.text = append(b.text, f.label...)
			b.write(value)
			b.text = append(b.text, ',')
		}
	}
}

// closeWith ends an array or an object, in place of the comma after its last element.
func (b *Body) closeWith(bracket byte) {
	if last := len(b.text) - 1; b.text[last] == ',' {
		b.text = b.text[:last]
	}
	b.text = append(b.text, bracket)
}

type field struct {
	// label is the name in quotes, and a colon.
	label                  string
	isEmbedded, isOptional bool
}

// fieldsByType has the []field of each struct.
var fieldsByType sync.Map

func fieldsOf(t reflect.Type) []field {
	if known, isKnown := fieldsByType.Load(t); isKnown {
		return known.([]field)
	}
	fields := make([]field, t.NumField())
	for i := range fields {
		name, isOptional := strings.CutSuffix(t.Field(i).Tag.Get("json"), ",omitzero")
		fields[i] = field{label: `"` + name + `":`, isEmbedded: t.Field(i).Anonymous, isOptional: isOptional}
	}
	fieldsByType.Store(t, fields)
	return fields
}

// AppendString appends a string of JSON. Like encoding/json, it replaces each byte that is not UTF-8.
func AppendString(text []byte, s string) []byte {
	if !utf8.ValidString(s) {
		s = string([]rune(s))
	}
	return appendQuoted(text, s)
}

func appendQuoted[S string | Data](text []byte, s S) []byte {
	text = append(text, '"')
	copied := 0
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			text = append(append(text, s[copied:i]...), '\\', c)
			copied = i + 1
		case c < ' ':
			text = fmt.Appendf(append(text, s[copied:i]...), `\u%04x`, c)
			copied = i + 1
		}
	}
	return append(append(text, s[copied:]...), '"')
}
