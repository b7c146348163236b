package trine

// The values of users, such as arguments and results, are written and read by encoding/json. Two things that it does
// would not fit the other languages, and it has no hook for either. So this file corrects the JSON text, guided by the
// Go types, and only if a quick look shows that the text may need it:
//
//   - A float64 below 1e21 is written like an integer. Beyond 2^53, TypeScript would read that as a bigint.
//   - A time.Time refuses the name of a zone, which Python writes after the offset.

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"time"
)

const (
	// safeIntegerMax is the largest integer that JavaScript reads as a number, and safeIntegerDigits its length.
	safeIntegerMax    = 1<<53 - 1
	safeIntegerDigits = 16
)

// zonedTime matches the end of a string such as "2026-02-03T12:00:00+01:00[Europe/Berlin]".
var zonedTime = regexp.MustCompile(`(Z|[+-]\d\d:\d\d)\[[^\]"]+\]"`)

// encode returns the JSON of a user's value.
func encode(value any) ([]byte, error) { return appendEncoded(nil, value) }

func appendEncoded(start []byte, value any) ([]byte, error) {
	text, err := appendMarshalled(start, value)
	if err != nil {
		return nil, err
	}
	if added := text[len(start):]; hasLongNumber(added) {
		return slices.Concat(start, withExponents(added, reflect.ValueOf(value))), nil
	}
	return text, nil
}

// decode reads the JSON of a result, a step or a signal. No data is the zero value.
func decode[T any](text []byte, what string) (value T, err error) {
	if len(text) == 0 {
		return value, nil
	}
	if err := decodeInto(text, &value, ignoreUnknownFields); err != nil {
		return value, fmt.Errorf("trine: %s does not fit its type: %w", what, err)
	}
	return value, nil
}

// A fieldRule says what becomes of a member for which a struct has no field.
type fieldRule bool

const (
	ignoreUnknownFields fieldRule = true
	refuseUnknownFields fieldRule = false
)

// decodeInto reads the JSON of a user's value into a pointer.
func decodeInto(text []byte, pointer any, rule fieldRule) error {
	read := func(text []byte) error {
		decoder := newDecoder(text)
		if rule == refuseUnknownFields {
			decoder.DisallowUnknownFields()
		}
		return decoder.Decode(pointer)
	}
	err := read(text)
	if err != nil && pointer != nil && zonedTime.Match(text) {
		return read(withoutZones(text, reflect.TypeOf(pointer)))
	}
	return err
}

// withExponents gives an exponent to each large float in the JSON of a value.
func withExponents(text []byte, value reflect.Value) []byte {
	if !hasLongNumber(text) {
		return text
	}
	for value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface {
		value = value.Elem()
	}
	if !value.IsValid() {
		return text
	}
	t, kind := shapeOf(value.Type())
	switch kind {
	case reflect.Float32, reflect.Float64:
		// A field with the option "string" has quotes, and stays as it is.
		if text[0] != '"' && math.Abs(value.Float()) > safeIntegerMax {
			return strconv.AppendFloat(nil, value.Float(), 'e', -1, t.Bits())
		}
	case reflect.Slice, reflect.Array:
		return replaceChildren(text, func(position int, _ string, child []byte) []byte {
			return withExponents(child, value.Index(position))
		})
	case reflect.Map:
		elements := map[string]reflect.Value{}
		for key, element := range value.Seq2() {
			elements[nameOfKey(key)] = element
		}
		return replaceChildren(text, func(_ int, name string, child []byte) []byte {
			return withExponents(child, elements[name])
		})
	case reflect.Struct:
		members := fieldsOf(t)
		return replaceChildren(text, func(_ int, name string, child []byte) []byte {
			found, isKnown := findMember(members, name)
			if !isKnown {
				return child
			}
			// Behind a nil pointer, the field is the zero Value, for which the text stays.
			field, _ := value.FieldByIndexErr(found.index)
			return withExponents(child, field)
		})
	}
	return text
}

// hasLongNumber tells whether a text has enough digits in a row for an integer that is not safe.
func hasLongNumber(text []byte) bool {
	// A run of digits that is long enough includes one of these positions, so most bytes need no look.
	for at := safeIntegerDigits - 1; at < len(text); at += safeIntegerDigits {
		start, end := at, at
		for end < len(text) && isDigit(text[end]) {
			end++
		}
		for end > at && start > 0 && isDigit(text[start-1]) {
			start--
		}
		if end-start >= safeIntegerDigits {
			return true
		}
	}
	return false
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// nameOfKey returns the name that encoding/json gives to a key of a map.
func nameOfKey(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return key.String()
	}
	if marshaler, ok := key.Interface().(encoding.TextMarshaler); ok {
		name, _ := marshaler.MarshalText()
		return string(name)
	}
	return fmt.Sprintf("%d", key.Interface())
}

// withoutZones removes the name of the zone from each string that is read as a time.Time. The offset stays.
func withoutZones(text []byte, target reflect.Type) []byte {
	if !zonedTime.Match(text) {
		return text
	}
	t, kind := shapeOf(target)
	switch {
	case isTime(t):
		return zonedTime.ReplaceAll(text, []byte(`$1"`))
	case kind == reflect.Slice || kind == reflect.Array || kind == reflect.Map:
		return replaceChildren(text, func(_ int, _ string, child []byte) []byte { return withoutZones(child, t.Elem()) })
	case kind == reflect.Struct:
		members := fieldsOf(t)
		return replaceChildren(text, func(_ int, name string, child []byte) []byte {
			found, isKnown := findMember(members, name)
			if !isKnown {
				return child
			}
			return withoutZones(child, t.FieldByIndex(found.index).Type)
		})
	}
	return text
}

// isTime includes a struct that embeds a time.Time, and so has its JSON form.
func isTime(t reflect.Type) bool {
	timeType := reflect.TypeFor[time.Time]()
	if t.Kind() != reflect.Struct {
		return false
	}
	field, hasField := t.FieldByName("Time")
	return t == timeType || hasField && field.Anonymous && field.Type == timeType
}

// replaceChildren replaces each element of an array, or each value of an object. Any other text stays as it is.
func replaceChildren(text []byte, replace func(position int, name string, child []byte) []byte) []byte {
	decoder := json.NewDecoder(bytes.NewReader(text))
	opening, _ := decoder.Token()
	isObject := opening == json.Delim('{')
	if !isObject && opening != json.Delim('[') {
		return text
	}
	var replaced []byte
	copied := 0
	for position := 0; decoder.More(); position++ {
		var name string
		if isObject {
			token, _ := decoder.Token()
			name, _ = token.(string)
		}
		var child json.RawMessage
		if decoder.Decode(&child) != nil {
			return text
		}
		end := int(decoder.InputOffset())
		replaced = append(replaced, text[copied:end-len(child)]...)
		replaced = append(replaced, replace(position, name, child)...)
		copied = end
	}
	return append(replaced, text[copied:]...)
}
