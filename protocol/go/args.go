package trine

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// An envelope is the body of a task in every language. Searches by task need the name in the first place.
type envelope struct {
	Task   string                     `json:"task"`
	Args   []json.RawMessage          `json:"args"`
	Kwargs map[string]json.RawMessage `json:"kwargs"`
}

// shapeOf returns the type behind any pointers, and its kind. A type with a JSON form of its own, such as time.Time,
// is one argument like a string.
func shapeOf(t reflect.Type) (reflect.Type, reflect.Kind) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	p := reflect.PointerTo(t)
	if p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return t, reflect.String
	}
	return t, t.Kind()
}

// pack writes a struct or a map as arguments by name, an array as arguments by position, and all else as one argument.
func pack[A any](task string, args A) (data, error) {
	if task == "" {
		return nil, invalid("the task has no Name")
	}
	text, err := marshal(&args)
	if err != nil {
		return nil, err
	}
	body := envelope{task, []json.RawMessage{}, map[string]json.RawMessage{}}
	switch _, kind := shapeOf(reflect.TypeFor[A]()); {
	case kind != reflect.Struct && kind != reflect.Map && kind != reflect.Array:
		body.Args = append(body.Args, text)
	case text[0] == '{':
		err = json.Unmarshal(text, &body.Kwargs)
	case text[0] == '[':
		err = json.Unmarshal(text, &body.Args)
	}
	if err != nil {
		return nil, err
	}
	return marshal(body)
}

// unpack is the reverse of pack. Another language may give by position what Go gives by name, and the other way round.
func unpack[A any](body envelope) (args A, err error) {
	var plain any
	positional, named := len(body.Args), len(body.Kwargs)
	switch t, kind := shapeOf(reflect.TypeFor[A]()); {
	case kind == reflect.Struct:
		if plain, err = byName(body, t); err != nil {
			return args, err
		}
	case kind == reflect.Map && positional == 0:
		plain = body.Kwargs
	case kind == reflect.Array && positional == t.Len() && named == 0:
		plain = body.Args
	case kind == reflect.Interface && positional+named == 0:
	case positional == 1 && named == 0:
		plain = body.Args[0]
	case positional == 0 && named == 1:
		for _, plain = range body.Kwargs {
		}
	default:
		return args, fmt.Errorf("trine: %d arguments by position and %d by name do not fit %v", positional, named, t)
	}
	text, err := marshal(plain)
	if err != nil {
		return args, err
	}
	return decode[A](text, "an argument")
}

// byName gives the arguments by position to the fields of a struct, in their order.
func byName(body envelope, t reflect.Type) (any, error) {
	if len(body.Args) == 0 {
		return body.Kwargs, nil
	}
	names, first := fieldsOf(t)
	if len(body.Args) == 1 && len(body.Kwargs) == 0 && isWhole(body.Args[0], names, first) {
		return body.Args[0], nil
	}
	named := map[string]json.RawMessage{}
	maps.Copy(named, body.Kwargs)
	if len(body.Args) > len(names) {
		return nil, fmt.Errorf("trine: %d arguments by position do not fit the %d fields of %v", len(body.Args), len(names), t)
	}
	for i, value := range body.Args {
		if _, ok := named[names[i]]; ok {
			return nil, fmt.Errorf("trine: the argument %q is given by position and by name", names[i])
		}
		named[names[i]] = value
	}
	return named, nil
}

// isWhole tells whether a sole argument is the struct itself, as TypeScript sends it, and not the value of the first
// field, as Python does. If both take an object, the names decide.
func isWhole(argument json.RawMessage, names []string, first reflect.Kind) bool {
	var object map[string]json.RawMessage
	if json.Unmarshal(argument, &object) != nil || object == nil {
		return len(names) == 0 && string(argument) == "null"
	}
	if first != reflect.Struct && first != reflect.Map && first != reflect.Interface {
		return true
	}
	for name := range object {
		if !slices.Contains(names, name) {
			return false
		}
	}
	return len(object) > 0
}

// fieldsOf returns the names that a struct has in JSON, and the kind of the first field.
func fieldsOf(t reflect.Type) (names []string, first reflect.Kind) {
	for i := range t.NumField() {
		field := t.Field(i)
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		inner, kind := shapeOf(field.Type)
		if inner == reflect.TypeFor[json.RawMessage]() {
			kind = reflect.Interface
		}
		if field.Anonymous && name == "" && kind == reflect.Struct && inner != t {
			more, kind := fieldsOf(inner)
			names, first = append(names, more...), cmp.Or(first, kind)
		} else if field.IsExported() && name != "-" {
			names, first = append(names, cmp.Or(name, field.Name)), cmp.Or(first, kind)
		}
	}
	return names, first
}
