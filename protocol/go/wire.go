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

func encodeRequest(request wire.Request) (wire.Body, error) {
	if raw, ok := request.(rawRequest); ok {
		text, err := marshal(raw.body)
		return wire.Verbatim(text), err
	}
	return wire.Encode(request), checkUTF8(reflect.ValueOf(request))
}

// A payload is a body or a value in an answer. Its bytes are nil if the answer has none.
type payload struct {
	bytes []byte
	// raw has the start and the length of bytes that are in the data of a frame.
	raw *[2]int
}

// An answerWithPayloads gets those raw on a stream. Any other answer gets them inside its JSON.
type answerWithPayloads interface{ eachPayload(visit func(*payload)) }

func (p *payload) UnmarshalJSON(text []byte) error {
	var forms struct {
		Raw    *[2]int
		Text   string
		Base64 []byte
	}
	err := json.Unmarshal(text, &forms)
	// A node gives one of the forms. An empty value is not nil, which would mean no value.
	p.bytes = append(append([]byte{}, forms.Text...), forms.Base64...)
	p.raw = forms.Raw
	return err
}

// fillPayloads gives the raw payloads their bytes, and returns false if those are not in the data.
func fillPayloads(answer answerWithPayloads, data []byte) bool {
	isComplete := true
	answer.eachPayload(func(p *payload) {
		if p.raw == nil {
			return
		}
		start, length := p.raw[0], p.raw[1]
		if start < 0 || length < 0 || length > len(data)-start {
			isComplete = false
			return
		}
		// Without room behind it, an append cannot overwrite the next payload.
		*p = payload{bytes: data[start : start+length : start+length]}
		// A job may run for hours, and must not keep the bodies alive that came with it.
		if length < len(data)/2 {
			p.bytes = append([]byte{}, p.bytes...)
		}
	})
	return isComplete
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

func marshal(value any) ([]byte, error) { return appendMarshalled(nil, value) }

// appendMarshalled leaves <, > and & as they are, because people read and search the bodies of jobs.
func appendMarshalled(start []byte, value any) ([]byte, error) {
	text := bytes.NewBuffer(start)
	encoder := json.NewEncoder(text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, invalid("the value has no form in JSON: %v", err)
	}
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), nil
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
