package trine

// This file turns requests and times into their form on the wire. The types of the requests are in internal/wire.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

type data = wire.Data

// A rawRequest is a request of [Client.Do], whose body is the caller's own value.
type rawRequest struct {
	route string
	body  any
}

func (r rawRequest) Route() string { return r.route }

func marshalRequest(request wire.Request) ([]byte, error) {
	if raw, ok := request.(rawRequest); ok {
		return marshal(raw.body)
	}
	if err := checkUTF8(reflect.ValueOf(request)); err != nil {
		return nil, err
	}
	return marshal(request)
}

// checkUTF8 refuses a struct with a name or a key that is not UTF-8. In JSON, different ones would become the same.
// It looks into nested structs, but not into lists and maps.
func checkUTF8(object reflect.Value) error {
	for i := range object.NumField() {
		switch field := reflect.Indirect(object.Field(i)); field.Kind() {
		case reflect.String:
			if !utf8.ValidString(field.String()) {
				name, _, _ := strings.Cut(object.Type().Field(i).Tag.Get("json"), ",")
				return invalid("%s is %.100q, which is not UTF-8", name, field.String())
			}
		case reflect.Struct:
			if err := checkUTF8(field); err != nil {
				return err
			}
		}
	}
	return nil
}

// present is for an optional field of a request that is sent even with its zero value.
func present[T any](value T) *T { return &value }

// marshal leaves <, > and & as they are, because people read and search the bodies of jobs.
func marshal(value any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, invalid("the value has no form in JSON: %v", err)
	}
	return bytes.TrimSpace(text.Bytes()), nil
}

// newDecoder reads a number into an interface as a json.Number, because a float64 would round one beyond 2^53.
func newDecoder(text []byte) *json.Decoder {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return decoder
}

// ms rounds away from 0, because a short time must not become 0, which mostly means "none". The node refuses a negative one.
func ms(d time.Duration) int64 {
	remainderSign := cmp.Compare(d%time.Millisecond, 0)
	return d.Milliseconds() + int64(remainderSign)
}

// unixMs is 0 only for the zero time.
func unixMs(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(t.UnixMilli(), 1)
}

func fromMs(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }
