// Package wire has the requests of the REST API that the client sends. internal/generate writes requests.go, and this
// file has what the OpenAPI description cannot express.
package wire

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"unicode/utf8"
)

// A Request is the body for one route.
type Request interface {
	// Route is the path after /v1/.
	Route() string
}

// Data is a body or a value. Its JSON is {"text": ...} or {"base64": ...}.
type Data []byte

// MarshalJSON writes text as text, unless its escapes would make it longer than Base64.
func (d Data) MarshalJSON() ([]byte, error) {
	size, isText := d.Measure()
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

// Measure returns the bytes of the data in a request, and which form it has there.
func (d Data) Measure() (size int, isText bool) {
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

func (d *Data) UnmarshalJSON(text []byte) error {
	var forms struct {
		Text   string
		Base64 []byte
	}
	err := json.Unmarshal(text, &forms)
	// A node gives one of the two forms. An empty value is not nil, which would mean no value.
	*d = append(Data{}, forms.Text...)
	*d = append(*d, forms.Base64...)
	return err
}
