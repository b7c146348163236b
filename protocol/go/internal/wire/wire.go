// Package wire has the requests of the REST API that the client sends, and writes them. internal/generate writes
// requests.go, and this file has what the OpenAPI description cannot express.
package wire

import (
	"encoding/base64"
	"unicode/utf8"
)

// A Request is the body for one route.
type Request interface {
	// Route is the path after /v1/.
	Route() string
}

// Data is a body or a value. Its JSON is {"text": ...} or {"base64": ...}, unless it travels raw on a stream.
type Data []byte

func (d Data) MarshalJSON() ([]byte, error) { return d.appendJSON(nil), nil }

// appendJSON writes text as text, unless its escapes would make it longer than Base64.
func (d Data) appendJSON(text []byte) []byte {
	if d.isShorterAsText() {
		text = append(text, `{"text":`...)
		return append(appendQuoted(text, d), '}')
	}
	text = append(text, `{"base64":"`...)
	text = base64.StdEncoding.AppendEncode(text, d)
	return append(text, `"}`...)
}

// JSONBytesMax is the most that the data takes in a request.
func (d Data) JSONBytesMax() int { return len(`{"base64":""}`) + base64.StdEncoding.EncodedLen(len(d)) }

func (d Data) isShorterAsText() bool {
	textSize := len(`{"text":""}`) + len(d)
	for _, c := range d {
		switch {
		case c == '"' || c == '\\':
			textSize++
		case c < ' ':
			textSize += len(`u0000`)
		}
	}
	return textSize <= d.JSONBytesMax() && utf8.Valid(d)
}

// The four routes of the client-side cache exist only on a stream.
type (
	CacheGetCopy struct {
		Encoding string `json:"encoding,omitzero"`
		Key      string `json:"key"`
	}
	CacheKeepCopies struct {
		Group  int    `json:"group"`
		Number uint64 `json:"number"`
	}
	CacheDropCopies struct {
		Group  int    `json:"group"`
		Notice uint64 `json:"notice"`
	}
	CacheReportCopies struct {
		Group   int      `json:"group"`
		Keys    []string `json:"keys"`
		Found   uint64   `json:"found"`
		Missing uint64   `json:"missing"`
	}
)

func (CacheGetCopy) Route() string      { return "cache/get-copy" }
func (CacheKeepCopies) Route() string   { return "cache/keep-copies" }
func (CacheDropCopies) Route() string   { return "cache/drop-copies" }
func (CacheReportCopies) Route() string { return "cache/report-copies" }
