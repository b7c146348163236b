package trine

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

func TestTheRequestTypesAreThoseOfTheNode(t *testing.T) {
	const committed = "internal/wire/requests.go"
	b := setUp(t)
	fresh := filepath.Join(b.TempDir(), "requests.go")
	if printed, err := exec.Command("go", "run", "./internal/generate", nodeURL, fresh).CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, printed)
	}
	if !bytes.Equal(must(os.ReadFile(fresh)), must(os.ReadFile(committed))) {
		b.Fatalf("start a node, and run: go run ./internal/generate http://127.0.0.1:8000 %s", committed)
	}
}

func TestARequestHasAZeroOnlyWhereThatDiffersFromNoValue(t *testing.T) {
	b := setUp(t)
	for want, request := range map[string]wire.Request{
		`{"key":"k","value":{"text":""}}`:                   must(writeRequest("k", nil)),
		`{"if_exists":false,"key":"k","value":{"text":""}}`: must(writeRequest("k", &WriteOpts{IfAbsent: true})),
		`{"job":{"unique":"u"},"queue":"q"}`:                wire.QueueState{JobRequest: JobRef{Queue: "q", Unique: "u"}.toWire()},
		`{"job":{"id":0},"partition":0,"queue":"q"}`:        wire.QueueState{JobRequest: JobRef{Queue: "q", Partition: new(int)}.toWire()},
	} {
		b.equal(string(present(must(encodeRequest(request))).Inline()), want)
	}
}

func TestAWriteRefusesTheOptionsThatItsRouteLacks(t *testing.T) {
	b := setUp(t)
	b.is(b.Cache.Delete(b.ctx, b.name, &WriteOpts{TTL: time.Hour}), ErrInvalidArgument)
	for _, opts := range []*WriteOpts{{KeepTTL: true}, {Evictable: true}} {
		b.is(b.Cache.Delete(b.ctx, b.name, opts), ErrInvalidArgument)
		b.is(errorOf(b.Cache.Add(b.ctx, b.name, 1, opts)), ErrInvalidArgument)
	}
}

// fillAtRandom sets about half of the fields of a value, at any depth.
func fillAtRandom(value reflect.Value, random *rand.Rand) {
	texts := []string{"", "plain", "\"\\,", "\x00\n\x7f", "é😀\u2028", "\xff\xfe"}
	text := texts[random.IntN(len(texts))]
	switch value.Kind() {
	case reflect.Bool:
		value.SetBool(true)
	case reflect.Int, reflect.Int64:
		value.SetInt(int64(random.Uint64()))
	case reflect.Uint64:
		value.SetUint(random.Uint64())
	case reflect.String:
		value.SetString(text)
	case reflect.Map:
		value.Set(reflect.ValueOf(map[string]string{text: text, "other": ""}))
	case reflect.Pointer:
		value.Set(reflect.New(value.Type().Elem()))
		fillAtRandom(value.Elem(), random)
	case reflect.Struct:
		for i := range value.NumField() {
			if isList := value.Field(i).Kind() == reflect.Slice; isList || random.IntN(4) > 0 {
				fillAtRandom(value.Field(i), random)
			}
		}
	case reflect.Slice:
		if value.Type() == reflect.TypeFor[data]() {
			value.SetBytes([]byte(text))
			return
		}
		count := random.IntN(3)
		value.Set(reflect.MakeSlice(value.Type(), count, count))
		for i := range count {
			fillAtRandom(value.Index(i), random)
		}
	}
}

func TestARequestHasTheJSONThatTheStandardLibraryGivesIt(t *testing.T) {
	b := setUp(t)
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		for _, request := range []wire.Request{
			&wire.QueueSendBatch{}, &wire.QueueAckAndReceive{}, &wire.QueueStep{}, &wire.QueueNack{}, &wire.CachePutBatch{}, &wire.ClusterShow{},
		} {
			fillAtRandom(reflect.ValueOf(request).Elem(), random)
			body := wire.Encode(reflect.ValueOf(request).Elem().Interface().(wire.Request))
			b.equal(must(decode[any](body.Inline(), "ours")), must(decode[any](must(marshal(request)), "the library's")))
			b.equal(json.Valid(body.AppendRawJSON(nil, false)), true)
		}
	}
}
