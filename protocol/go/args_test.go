package trine

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"
)

type (
	greeting struct {
		Name  string `json:"name"`
		Skip  int    `json:"-"`
		Times int    `json:"times,omitempty"`
	}
	wrapped struct {
		First greeting `json:"first"`
	}
	embedding struct {
		greeting
		Loud bool
	}
)

func travels[A any](b *bench, args A, form string) {
	b.Helper()
	b.equal(string(must(pack("t", args))), `{"task":"t",`+form+`}`)
	b.equal(must(read[A](form)), args)
}

func read[A any](form string) (A, error) {
	return unpack[A](must(decode[envelope]([]byte("{"+form+"}"), "")), refuseUnknownFields)
}

func TestArgumentsHaveTheFormOfTheirType(t *testing.T) {
	b := setUp(t)
	travels(b, greeting{Name: "<Ann>", Times: 2}, `"args":[],"kwargs":{"name":"<Ann>","times":2}`)
	travels(b, &greeting{Name: "Ann"}, `"args":[],"kwargs":{"name":"Ann"}`)
	b.equal(must(pack("t", (*greeting)(nil))), must(pack("t", struct{}{})))
	b.equal(must(pack("t", (*[1]int)(nil))), must(pack("t", struct{}{})))
	travels(b, struct{}{}, `"args":[],"kwargs":{}`)
	travels(b, map[string]any{"n": json.Number("9007199254740993")}, `"args":[{"n":9007199254740993}],"kwargs":{}`)
	travels(b, map[string]int{}, `"args":[{}],"kwargs":{}`)
	b.equal(must(pack("t", map[string]int(nil))), must(pack("t", map[string]int{})))
	travels(b, [2]any{"Ann", true}, `"args":["Ann",true],"kwargs":{}`)
	travels(b, []int{1, 2}, `"args":[[1,2]],"kwargs":{}`)
	travels(b, time.Unix(0, 0).UTC(), `"args":["1970-01-01T00:00:00Z"],"kwargs":{}`)
	travels[any](b, nil, `"args":[null],"kwargs":{}`)
}

func TestArgumentsOfOtherLanguagesFit(t *testing.T) {
	b := setUp(t)
	ann := greeting{Name: "Ann", Times: 2}
	for _, form := range []string{`"args":["Ann",2]`, `"args":["Ann"],"kwargs":{"times":2}`, `"args":[{"name":"Ann","times":2}]`} {
		b.equal(must(read[greeting](form)), ann)
	}
	b.equal(must(read[wrapped](`"args":[{"name":"Ann","times":2}]`)), wrapped{ann})
	b.equal(must(read[wrapped](`"args":[{"first":{"name":"Ann","times":2}}]`)), wrapped{ann})
	b.equal(must(read[embedding](`"args":["Ann",2,true]`)), embedding{ann, true})
	b.equal(must(read[map[string]int](`"kwargs":{"page":7}`)), map[string]int{"page": 7})
	b.equal(must(read[any](`"args":[]`)), nil)
	b.equal(must(read[int](`"kwargs":{"page":7}`)), 7)
	b.has(errorOf(read[greeting](`"args":["Ann"],"kwargs":{"name":"Bo"}`)).Error(), "by position and by name")
	b.has(errorOf(read[[3]int](`"args":[1,2]`)).Error(), "do not fit")
	b.has(errorOf(read[int](`"args":[]`)).Error(), "do not fit")
}

func TestNoArgumentGoesMissing(t *testing.T) {
	b := setUp(t)
	type open struct {
		Meta map[string]any
		Path string
	}
	for i, err := range []error{
		errorOf(read[greeting](`"kwargs":{"p":{"name":"Ann"}}`)),
		errorOf(read[greeting](`"args":["Ann"],"kwargs":{"p":1}`)),
		errorOf(read[*greeting](`"args":[{"name":"Ann","p":1}]`)),
		errorOf(read[wrapped](`"kwargs":{"first":{"p":1}}`)),
		errorOf(read[[]greeting](`"args":[[{"p":1}]]`)),
		errorOf(read[struct{}](`"kwargs":{"p":1}`)),
		errorOf(read[open](`"args":[{"path":"a","p":1}]`)),
		errorOf(read[int](`"args":[7],"kwargs":{"p":1}`)),
		errorOf(read[[2]int](`"args":[7,8],"kwargs":{"p":1}`)),
	} {
		b.has(fmt.Sprint(i, err), `unknown field 'p'`)
	}
	b.has(fmt.Sprint(errorOf(read[open](`"args":[{},"a"],"kwargs":{"path":"b"}`))), "by position and by name")
	b.equal(must(read[open](`"args":[{"p":"a"}]`)), open{Meta: map[string]any{"p": "a"}})
	b.is(errorOf(pack("t", struct{ path string }{"a"})), ErrInvalidArgument)
}

func TestAnExtraArgumentIsNamedByItsPosition(t *testing.T) {
	b := setUp(t)
	b.is(errorOf(read[greeting](`"args":["Ann",2,3,4]`)), extraArgument(2))
	b.is(errorOf(read[greeting](`"args":[{"name":"Ann"},2]`)), extraArgument(1))
	b.is(errorOf(read[struct{}](`"args":[1]`)), extraArgument(0))
	b.is(errorOf(read[[2]int](`"args":[1,2,3]`)), extraArgument(2))
	b.is(errorOf(read[int](`"args":[1,2]`)), extraArgument(1))
	b.is(errorOf(read[int](`"kwargs":{"page":1,"dry_run":true}`)), extraArgument(1))
	b.has(errorOf(read[greeting](`"args":[7,2]`)).Error(), "does not fit")
}
