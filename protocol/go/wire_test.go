package trine

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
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
		b.equal(string(must(marshalRequest(request))), want)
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
