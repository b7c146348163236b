package trine

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"reflect"
	"time"
	"unicode/utf8"
)

// fields is an object in a request.
type fields map[string]any

// with adds those of the optional fields that do not have their zero value. The API takes no null.
func (f fields) with(optional fields) fields {
	for name, value := range optional {
		if value != nil && !reflect.ValueOf(value).IsZero() {
			f[name] = value
		}
	}
	return f
}

// check finds names and keys that are not UTF-8. In JSON, different ones would become the same.
func (f fields) check() error {
	for name, value := range f {
		switch value := value.(type) {
		case string:
			if !utf8.ValidString(value) {
				return invalid("%s is %.100q, which is not UTF-8", name, value)
			}
		case fields:
			if err := value.check(); err != nil {
				return err
			}
		}
	}
	return nil
}

// marshal leaves <, > and & as they are, because people read and search the bodies of jobs.
func marshal(value any) ([]byte, error) {
	if request, ok := value.(fields); ok {
		if err := request.check(); err != nil {
			return nil, err
		}
	}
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

// data is a body or a value.
type data []byte

func (d data) MarshalJSON() ([]byte, error) {
	text := []byte(`{"base64":"`)
	text = base64.StdEncoding.AppendEncode(text, d)
	return append(text, `"}`...), nil
}

func (d *data) UnmarshalJSON(text []byte) error {
	var forms struct {
		Text   string
		Base64 []byte
	}
	err := json.Unmarshal(text, &forms)
	// A node gives one of the two forms. An empty value is not nil, which would mean no value.
	*d = append(data{}, forms.Text...)
	*d = append(*d, forms.Base64...)
	return err
}

// decode reads the JSON of a result, a step or a signal. No data is the zero value.
func decode[T any](text []byte, what string) (value T, err error) {
	if len(text) == 0 {
		return value, nil
	}
	if err := newDecoder(text).Decode(&value); err != nil {
		return value, fmt.Errorf("trine: %s does not fit its type: %w", what, err)
	}
	return value, nil
}

// ms rounds away from 0, which mostly means "none". The node refuses a negative time.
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
