package trine

import (
	"bytes"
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

func marshalRequest(request any) ([]byte, error) {
	if f, ok := request.(fields); ok {
		if err := f.check(); err != nil {
			return nil, err
		}
	}
	return marshal(request)
}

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

// unmarshal reads a number into an interface as a json.Number, because a float64 would round one beyond 2^53.
func unmarshal(text []byte, value any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return decoder.Decode(value)
}

// data is a body or a value.
type data []byte

func (d data) MarshalJSON() ([]byte, error) {
	return append(base64.StdEncoding.AppendEncode([]byte(`{"base64":"`), d), `"}`...), nil
}

func (d *data) UnmarshalJSON(text []byte) error {
	var forms struct {
		Text   string
		Base64 []byte
	}
	err := json.Unmarshal(text, &forms)
	*d = append(append(data{}, forms.Text...), forms.Base64...)
	return err
}

// decode reads the JSON of a result, a step or a signal. No data is the zero value.
func decode[T any](text []byte, what string) (value T, err error) {
	if len(text) == 0 {
		return value, nil
	}
	if err := unmarshal(text, &value); err != nil {
		return value, fmt.Errorf("trine: %s does not fit its type: %w", what, err)
	}
	return value, nil
}

// ms rounds away from 0, which mostly means "none". The node refuses a negative time.
func ms(d time.Duration) int64 {
	switch rest := d % time.Millisecond; {
	case rest > 0:
		return d.Milliseconds() + 1
	case rest < 0:
		return d.Milliseconds() - 1
	}
	return d.Milliseconds()
}

// unixMs is 0 only for the zero time.
func unixMs(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(t.UnixMilli(), 1)
}

func fromMs(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// A problem is an error as a node writes it.
type problem struct {
	Code         Code
	Detail, Hint string
	Outcome      Outcome
	RetryAfterMs int64 `json:"retry_after_ms"`
}

func (p *problem) toError() *Error {
	return &Error{Code: p.Code, Detail: p.Detail, Outcome: p.Outcome, Hint: p.Hint, retryAfter: fromMs(p.RetryAfterMs)}
}
