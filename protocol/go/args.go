package trine

// This file converts between the one Go value that a task takes and the body that all languages share, which has
// arguments by position and by name, as a call in Python has:
//
//	struct{To string}{"ann"}  is  {"task": "mail", "args": [], "kwargs": {"To": "ann"}}
//	[2]int{1, 2}              is  {"task": "add", "args": [1, 2], "kwargs": {}}
//	"ann"                     is  {"task": "greet", "args": ["ann"], "kwargs": {}}
//
// pack writes exactly these forms. unpack accepts more, because a sender in another language may choose another one.

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"trine.example/trine/internal/wire"
)

// smallBodyBytes is the room with which a body begins.
const smallBodyBytes = 128

// An envelope is the body of a task in every language. Searches by task need the name as the first member.
type envelope struct {
	Task   string                     `json:"task"`
	Args   []json.RawMessage          `json:"args"`
	Kwargs map[string]json.RawMessage `json:"kwargs"`
}

// remembered computes a result once for each type.
func remembered[R any](known *sync.Map, t reflect.Type, compute func(reflect.Type) R) R {
	result, isKnown := known.Load(t)
	if !isKnown {
		result = compute(t)
		known.Store(t, result)
	}
	return result.(R)
}

var knownKinds, knownFields sync.Map

// shapeOf returns the type behind any pointers, and its kind. A type with a JSON form of its own, such as time.Time,
// is one argument like a string.
func shapeOf(t reflect.Type) (reflect.Type, reflect.Kind) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t, remembered(&knownKinds, t, func(t reflect.Type) reflect.Kind {
		p := reflect.PointerTo(t)
		if p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
			return reflect.String
		}
		return t.Kind()
	})
}

// pack writes a struct as arguments by name, an array as arguments by position, and all else as one argument.
// That includes a map: by name, an empty one would look like no argument.
func pack[A any](task string, args A) (data, error) {
	if task == "" {
		return nil, invalid("the task has no Name")
	}
	// null is what becomes of a nil pointer or map.
	before, null, after := `,"args":[`, "null", `],"kwargs":{}}`
	switch t, kind := shapeOf(reflect.TypeFor[A]()); {
	case kind == reflect.Struct && t.NumField() > 0 && len(fieldsOf(t)) == 0:
		return nil, invalid("%v has no field that JSON can send; export its fields", t)
	case kind == reflect.Struct:
		before, null, after = `,"args":[],"kwargs":`, "{}", `}`
	case kind == reflect.Array:
		before, null, after = `,"args":`, "[]", `,"kwargs":{}}`
	case kind == reflect.Map:
		null = "{}"
	}
	body := append(make([]byte, 0, smallBodyBytes), `{"task":`...)
	body = append(wire.AppendString(body, task), before...)
	start := len(body)
	body, err := appendEncoded(body, &args)
	if err != nil {
		return nil, err
	}
	if string(body[start:]) == "null" {
		body = append(body[:start], null...)
	}
	return append(body, after...), nil
}

// An unknownField is the name of an argument that the task does not have.
type unknownField string

func (name unknownField) Error() string {
	return fmt.Sprintf("unknown field '%s'", truncate(string(name), nameShownBytesMax))
}

// An extraArgument is the first position for which the task has no parameter. It is never ignored, because nothing
// says which of the arguments the task lacks.
type extraArgument int

func (position extraArgument) Error() string {
	return fmt.Sprintf("unknown field 'args[%d]'", int(position))
}

// asUnknownField recognizes the error of encoding/json for an unknown field, which has no type of its own.
func asUnknownField(err error) (unknownField, bool) {
	quoted, isUnknown := strings.CutPrefix(err.Error(), "json: unknown field ")
	name, unquoteErr := strconv.Unquote(quoted)
	return unknownField(name), isUnknown && unquoteErr == nil
}

// unpack is the reverse of pack. Another language may give by position what Go gives by name, and the other way round.
func unpack[A any](body envelope, rule fieldRule) (args A, err error) {
	t, kind := shapeOf(reflect.TypeFor[A]())
	var text []byte
	if kind == reflect.Struct {
		text, err = byName(body, t)
	} else {
		text, err = asOneValue(body, t, rule)
	}
	if err != nil {
		return args, err
	}
	err = decodeInto(text, &args, rule)
	if err == nil {
		return args, nil
	}

	// An unknown argument is told apart from a wrong one, because a newer worker may be able to run that job.
	if name, isUnknown := asUnknownField(err); isUnknown && rule == refuseUnknownFields {
		return args, name
	}
	hasMoreAfterFirst := len(body.Args) > 0 && len(body.Args)+len(body.Kwargs) > 1
	if kind == reflect.Struct && hasMoreAfterFirst && fitsAsWhole[A](body.Args[0], t) {
		// The struct is the first argument, so it has no place for the others.
		return args, extraArgument(1)
	}
	return args, fmt.Errorf("trine: an argument does not fit %T: %w", args, err)
}

// asOneValue returns the part of the arguments whose JSON has the form of a type that is no struct.
func asOneValue(body envelope, t reflect.Type, rule fieldRule) ([]byte, error) {
	_, kind := shapeOf(t)
	positional := len(body.Args)
	named := len(body.Kwargs)
	parameters := 1
	if kind == reflect.Array {
		parameters = t.Len()
	}
	if positional == parameters && named > 0 {
		// The arguments by position are complete, so those by name are unknown.
		if rule == refuseUnknownFields {
			names := slices.Sorted(maps.Keys(body.Kwargs))
			return nil, unknownField(names[0])
		}
		named = 0
	}
	switch {
	case kind == reflect.Map && positional == 0:
		return asObject(body.Kwargs), nil
	case kind == reflect.Array && positional == parameters:
		return asArray(body.Args), nil
	case kind == reflect.Interface && positional+named == 0:
		return []byte("null"), nil
	case positional == 1 && named == 0:
		return body.Args[0], nil
	case positional == 0 && named == 1:
		return slices.Collect(maps.Values(body.Kwargs))[0], nil
	case positional+named > parameters:
		return nil, extraArgument(parameters)
	default:
		return nil, fmt.Errorf("trine: %d arguments by position and %d by name do not fit %v", positional, named, t)
	}
}

// byName gives the arguments by position to the fields of a struct, in their order.
func byName(body envelope, t reflect.Type) ([]byte, error) {
	members := fieldsOf(t)
	if len(body.Args) == 1 && len(body.Kwargs) == 0 && isWhole(body.Args[0], members) {
		return body.Args[0], nil
	}
	if len(body.Args) > len(members) {
		return nil, extraArgument(len(members))
	}
	named := map[string]json.RawMessage{}
	maps.Copy(named, body.Kwargs)
	for i, value := range body.Args {
		if members[i].isIn(body.Kwargs) {
			return nil, fmt.Errorf("trine: the argument %q is given by position and by name", members[i].name)
		}
		named[members[i].name] = value
	}
	return asObject(named), nil
}

// asObject and asArray put JSON together that has been checked already.
func asObject(members map[string]json.RawMessage) []byte {
	if members == nil {
		return []byte("null")
	}
	size := len("{}")
	for name, value := range members {
		size += len(`"":,`) + len(name) + len(value)
	}
	text := append(make([]byte, 0, size), '{')
	for i, name := range slices.Sorted(maps.Keys(members)) {
		if i > 0 {
			text = append(text, ',')
		}
		text = append(append(wire.AppendString(text, name), ':'), members[name]...)
	}
	return append(text, '}')
}

func asArray(elements []json.RawMessage) []byte {
	text := []byte{'['}
	for i, element := range elements {
		if i > 0 {
			text = append(text, ',')
		}
		text = append(text, element...)
	}
	return append(text, ']')
}

// isWhole tells whether a sole argument is the struct itself, as TypeScript sends it, and not the value of the first
// field, as Python does. If the first field takes an object too, the argument is the struct if it has the name of any
// field. Asking for all names to match would mistake a struct to which a newer sender has added a field.
func isWhole(argument json.RawMessage, members []member) bool {
	var object map[string]json.RawMessage
	if json.Unmarshal(argument, &object) != nil || object == nil {
		return len(members) == 0 && string(argument) == "null"
	}
	if len(members) == 0 || !members[0].takesObject {
		return true
	}
	return slices.ContainsFunc(members, func(m member) bool { return m.isIn(object) })
}

// fitsAsWhole tells whether one argument is the struct itself, and decodes into it without an unknown field.
func fitsAsWhole[A any](argument json.RawMessage, t reflect.Type) bool {
	return isWhole(argument, fieldsOf(t)) && decodeInto(argument, new(A), refuseUnknownFields) == nil
}

// A member is a field of a struct in JSON.
type member struct {
	name        string
	takesObject bool
	// index leads to the field, as for [reflect.Value.FieldByIndex].
	index []int
}

// findMember chooses as encoding/json does: the least deeply embedded member of a name, or else one in another case.
func findMember(members []member, name string) (found member, isKnown bool) {
	for _, m := range members {
		if m.name == name && (!isKnown || len(m.index) < len(found.index)) {
			found, isKnown = m, true
		}
	}
	if isKnown {
		return found, true
	}
	for _, m := range members {
		if strings.EqualFold(m.name, name) {
			return m, true
		}
	}
	return member{}, false
}

// isIn ignores case, as encoding/json does.
func (m member) isIn(object map[string]json.RawMessage) bool {
	for name := range object {
		if strings.EqualFold(name, m.name) {
			return true
		}
	}
	return false
}

// fieldsOf returns the members that encoding/json makes of a struct, in their order.
func fieldsOf(t reflect.Type) []member { return remembered(&knownFields, t, findFields) }

func findFields(t reflect.Type) (members []member) {
	for i := range t.NumField() {
		field := t.Field(i)
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		inner, kind := shapeOf(field.Type)
		// A struct that embeds a pointer to itself must not be followed.
		isEmbedded := field.Anonymous && name == "" && kind == reflect.Struct && inner != t
		if isEmbedded {
			for _, promoted := range fieldsOf(inner) {
				promoted.index = slices.Concat(field.Index, promoted.index)
				members = append(members, promoted)
			}
			continue
		}
		if !field.IsExported() || name == "-" {
			continue
		}
		takesAnything := kind == reflect.Interface || inner == reflect.TypeFor[json.RawMessage]()
		takesObject := takesAnything || kind == reflect.Struct || kind == reflect.Map
		members = append(members, member{name: cmp.Or(name, field.Name), takesObject: takesObject, index: field.Index})
	}
	return members
}
