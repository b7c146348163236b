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

// MarshalJSON writes text as text, unless its escapes would make it longer than Base64.
func (d data) MarshalJSON() ([]byte, error) {
	size, isText := d.measure()
	form := make([]byte, 0, size)
	if !isText {
		form = append(form, `{"base64":"`...)
		form = base64.StdEncoding.AppendEncode(form, d)
		return append(form, `"}`...), nil
	}
	form = append(form, `{"text":"`...)
	for _, c := range d {
		switch {
		case c == '"' || c == '\\':
			form = append(form, '\\', c)
		case c < ' ':
			form = fmt.Appendf(form, `\u%04x`, c)
		default:
			form = append(form, c)
		}
	}
	return append(form, `"}`...), nil
}

// measure returns the bytes of the data in a request, and which form it has there.
func (d data) measure() (size int, isText bool) {
	textSize := len(`{"text":""}`) + len(d)
	for _, c := range d {
		switch {
		case c == '"' || c == '\\':
			textSize++
		case c < ' ':
			textSize += len(`u0000`)
		}
	}
	base64Size := len(`{"base64":""}`) + base64.StdEncoding.EncodedLen(len(d))
	if textSize <= base64Size && utf8.Valid(d) {
		return textSize, true
	}
	return base64Size, false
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
