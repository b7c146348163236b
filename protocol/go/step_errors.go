package trine

// The last error of a step is stored, and each later run of the job gets a copy, on which the handler has to decide as
// it did on the original. Go cannot serialize an arbitrary error. So encodeError stores the type name, the message and
// the exported fields of each error in the chain, and the methods Is and As of the copy answer from those.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
)

const (
	stepErrorBytesMax = 4096
	// Once the failures of a job have fullFailuresBytes, further ones are cut short, which leaves room for their compensation.
	fullFailuresBytes = 32 << 10
	shortFailureBytes = 400
	// linkBytesMax bounds each text and field of a wrapped error, so that a large one does not push out the others.
	linkBytesMax = 400
	// codeBytesMax bounds the fields of an error that is too large with linkBytesMax. It is enough for an error code.
	codeBytesMax = 40
	// linksMax bounds the errors of a chain, and so also ends one that has a cycle.
	linksMax = 32
)

// impliedErrors are the sentinels that the standard library matches by an Is method, without wrapping them.
var impliedErrors = []error{
	context.Canceled, context.DeadlineExceeded, errors.ErrUnsupported,
	fs.ErrExist, fs.ErrNotExist, fs.ErrPermission, os.ErrDeadlineExceeded,
}

// A storedError is the failure of a step as workers of all languages read it. Only Data is particular to Go.
type storedError struct {
	Type    string `json:"type"`
	Message string `json:"message"`
	Reject  bool   `json:"reject,omitempty"`
	// Fatal means that the function has worked, but its result cannot be stored.
	Fatal bool `json:"fatal,omitempty"`
	Data  struct {
		// Chain has the error and those that it wraps, in the order of errors.As.
		Chain []errorLink `json:"chain"`
	} `json:"data"`
	// isRecognized is set once errors.Is has found a sentinel in it.
	isRecognized atomic.Bool
}

// An errorLink is one error of a chain.
type errorLink struct {
	Type    string `json:"type"`
	Message string `json:"message"`
	// Fields has the exported fields of a struct, and Value any other type.
	Fields map[string]json.RawMessage `json:"fields,omitempty"`
	Value  json.RawMessage            `json:"value,omitempty"`
}

// encodeError returns the text to store for the failure of a step.
func encodeError(err error, isFatal bool, bytesMax int) string {
	stored := &storedError{
		Type: truncate(fmt.Sprintf("%T", err), linkBytesMax),
		// Unlike Error, fmt survives a nil pointer.
		Message: truncate(fmt.Sprint(err), stepErrorBytesMax),
		Reject:  isRejection(err),
		Fatal:   isFatal,
	}
	// If a method of the error panics, the message is all that a replay gets.
	stored.Data.Chain, _ = chainOf(err, bytesMax*3/4)
	for {
		text, _ := marshal(stored)
		if len(text) <= bytesMax || stored.Message == "" {
			return string(text)
		}
		stored.Message = truncate(stored.Message, len(stored.Message)*9/10)
	}
}

// chainOf returns as many links of an error as fit into so many bytes, the outermost first.
func chainOf(err error, room int) (chain []errorLink, panicked error) {
	defer catch(&panicked)
	all := appendWrapped(nil, err)
	for _, implied := range impliedErrors {
		if errors.Is(err, implied) {
			all = append(all, implied)
		}
	}
	// The innermost errors are those that programs look for, so they get the room first.
	for _, member := range slices.Backward(all) {
		link := linkOf(member)
		if text, _ := marshal(link); len(text) >= room {
			// errors.As needs only the type, and codes are short.
			link.Message = ""
			maps.DeleteFunc(link.Fields, func(_ string, field json.RawMessage) bool { return len(field) > codeBytesMax })
		}
		if text, _ := marshal(link); len(text) < room {
			room -= len(text) + len(",")
			chain = slices.Insert(chain, 0, link)
		}
	}
	return chain, nil
}

// appendWrapped appends an error and all that it wraps, depth first.
func appendWrapped(all []error, err error) []error {
	if err == nil || len(all) == linksMax {
		return all
	}
	all = append(all, err)
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, member := range joined.Unwrap() {
			all = appendWrapped(all, member)
		}
	}
	return appendWrapped(all, errors.Unwrap(err))
}

func linkOf(err error) errorLink {
	link := errorLink{Type: fmt.Sprintf("%T", err), Message: truncate(fmt.Sprint(err), linkBytesMax)}
	value := reflect.Indirect(reflect.ValueOf(err))
	if value.Kind() != reflect.Struct {
		link.Value = shortJSON(err)
		return link
	}
	link.Fields = map[string]json.RawMessage{}
	for name, field := range exportedFields(value) {
		content := field.Interface()
		if field.Type() == reflect.TypeFor[error]() {
			// A wrapped error is a link of its own, so its field keeps only the message.
			content = truncate(fmt.Sprint(content), linkBytesMax/2)
		}
		if text := shortJSON(content); text != nil && !field.IsZero() {
			link.Fields[name] = text
		}
	}
	return link
}

func exportedFields(value reflect.Value) map[string]reflect.Value {
	exported := map[string]reflect.Value{}
	for _, described := range reflect.VisibleFields(value.Type()) {
		if field, err := value.FieldByIndexErr(described.Index); err == nil && field.CanInterface() {
			exported[described.Name] = field
		}
	}
	return exported
}

// shortJSON returns nil for a value that is too large, or has no form in JSON.
func shortJSON(value any) json.RawMessage {
	text, _ := marshal(value)
	if len(text) > linkBytesMax {
		return nil
	}
	return text
}

// decodeError reads a stored failure. A worker that uses the routes directly may have stored any text.
func decodeError(text string) *storedError {
	var stored storedError
	// The data of another language may not fit, which leaves the other members intact.
	_ = json.Unmarshal([]byte(text), &stored)
	if stored.Type == "" {
		return &storedError{Message: text}
	}
	return &stored
}

func (e *storedError) Error() string { return e.Message }

// Is recognizes a sentinel by its type and its message.
func (e *storedError) Is(target error) bool {
	name, message := fmt.Sprintf("%T", target), truncate(fmt.Sprint(target), linkBytesMax)
	isFound := slices.ContainsFunc(e.Data.Chain, func(link errorLink) bool { return link.Type == name && link.Message == message })
	if isFound {
		e.isRecognized.Store(true)
	}
	return isFound
}

// As makes an error of the target's type from the stored fields.
func (e *storedError) As(target any) bool {
	value := reflect.ValueOf(target).Elem()
	position := slices.IndexFunc(e.Data.Chain, func(link errorLink) bool { return link.Type == value.Type().String() })
	if position < 0 {
		return false
	}
	value.SetZero()
	if value.Kind() == reflect.Pointer {
		value.Set(reflect.New(value.Type().Elem()))
		value = value.Elem()
	}
	// What no longer fits its type keeps its zero value.
	link := e.Data.Chain[position]
	if value.Kind() != reflect.Struct {
		_ = json.Unmarshal(link.Value, value.Addr().Interface())
		return true
	}
	for name, field := range exportedFields(value) {
		pointer := field.Addr().Interface()
		if wrapped, ok := pointer.(*error); ok && link.Fields[name] != nil {
			// A field of the type error gets a copy with the stored message, and with the rest of the chain.
			inner := &storedError{}
			inner.Data.Chain = e.Data.Chain[position+1:]
			_ = json.Unmarshal(link.Fields[name], &inner.Message)
			*wrapped = inner
			continue
		}
		_ = json.Unmarshal(link.Fields[name], pointer)
	}
	return true
}

// quotes tells whether an error repeats the message of another one, as one that is made with %v does.
func quotes(outer, inner error) bool {
	message := fmt.Sprint(inner)
	return message != "" && strings.Contains(fmt.Sprint(outer), message)
}
