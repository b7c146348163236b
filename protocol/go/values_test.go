package trine

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestALargeFloatHasAnExponentAndALargeIntegerHasNone(t *testing.T) {
	b := setUp(t)
	type Inner struct{ Promoted float64 }
	type numbers struct {
		*Inner
		Float  float64         `json:"float"`
		Int    int64           `json:"int"`
		Quoted float64         `json:"quoted,string"`
		Raw    json.RawMessage `json:"raw"`
		Mixed  []any           `json:"mixed"`
		ByID   map[int]float32 `json:"by_id"`
	}
	const large = 2500000000000000000
	value := numbers{
		Inner: &Inner{-large}, Float: large, Int: large, Quoted: large, Raw: []byte("2500000000000000000"),
		Mixed: []any{float64(large), int64(large), float64(1<<53 - 1), "2500000000000000000"}, ByID: map[int]float32{7: large},
	}
	wanted := `{"Promoted":-2.5e+18,"float":2.5e+18,"int":LARGE,"quoted":"LARGE","raw":LARGE,` +
		`"mixed":[2.5e+18,LARGE,9007199254740991,"LARGE"],"by_id":{"7":2.5e+18}}`
	wanted = strings.ReplaceAll(wanted, "LARGE", "2500000000000000000")
	b.equal(string(must(pack("t", []numbers{value}))), `{"task":"t","args":[[`+wanted+`]],"kwargs":{}}`)

	task := serve(b, Task[int, numbers]{}, WorkerConfig{}, func(context.Context, *Job[int]) (numbers, error) { return value, nil })
	b.equal(string(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDone).Result), wanted)
}

func TestATimeOfPythonMayNameItsZone(t *testing.T) {
	b := setUp(t)
	type stamp struct{ time.Time }
	type meeting struct {
		At    time.Time               `json:"at"`
		Text  string                  `json:"text"`
		Later map[string][]*time.Time `json:"later"`
		Own   stamp
	}
	const zoned = "2026-02-03T12:00:00+01:00[Europe/Berlin]"
	noon := time.Date(2026, 2, 3, 11, 0, 0, 0, time.UTC)
	text := strings.ReplaceAll(`{"at": "ZONED", "text": "ZONED", "later": {"a": [null, "ZONED"]}, "own": "ZONED"}`, "ZONED", zoned)

	asArgs, err := read[meeting](`"kwargs":` + text)
	b.ok(err)
	for _, got := range []meeting{asArgs, must(decode[meeting]([]byte(text), "the result"))} {
		b.equal([]time.Time{got.At.UTC(), got.Later["a"][1].UTC(), got.Own.UTC()}, []time.Time{noon, noon, noon})
		b.equal(got.Text, zoned)
	}
	b.equal(must(read[time.Time](`"args":["2026-02-03T11:00:00+00:00[UTC]"]`)).UTC(), noon)
	b.has(errorOf(read[time.Time](`"args":["2026-13-03T11:00:00Z[UTC]"]`)).Error(), "does not fit")
}

func TestALongNumberIsFoundAtAnyPosition(t *testing.T) {
	b := setUp(t)
	for before := range 2 * safeIntegerDigits {
		for digits := range 2 * safeIntegerDigits {
			for _, after := range []string{"", ",1", strings.Repeat(",", 20)} {
				text := strings.Repeat(",", before) + strings.Repeat("1", digits) + after
				b.equal(hasLongNumber([]byte(text)), digits >= safeIntegerDigits)
			}
		}
	}
}
