package trine

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// limited returns a client behind a proxy that refuses larger requests.
func (b *bench) limited(bytesMax int64) *Client {
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.ContentLength > bytesMax {
			peek(r)
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		node.ServeHTTP(w, r)
	})
}

func TestABatchHasAtMostHalfAMebibyteOnTheWire(t *testing.T) {
	b := setUp(t)
	client, task := b.limited(512<<10), Task[string, int]{Name: "task", Queue: b.name}
	escaped := &SendOpts{Headers: map[string]string{"note": strings.Repeat("\x01", 1000)}, DedupID: strings.Repeat("d", 120)}
	for text, opts := range map[string]*SendOpts{strings.Repeat("x", 5000): nil, strings.Repeat(`"`, 2000): nil, "": escaped} {
		sent, err := task.SendMany(b.ctx, client, slices.Repeat([]string{text}, 300), opts)
		b.ok(err)
		b.equal(slices.ContainsFunc(sent, func(s Sent) bool { return s.ID == 0 || s.Duplicate }), false)
	}
}

func TestAResultPassesAProxyAsTextOrEndsItsJobOnce(t *testing.T) {
	b := setUp(t)
	b.Client = b.limited(1 << 20)
	var runs atomic.Int64
	task := serve(b, Task[int, string]{}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (string, error) {
		runs.Add(1)
		return strings.Repeat("x", job.Args), nil
	})
	result, err := task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 800_000, nil)))
	b.ok(err)
	b.equal(len(result), 800_000)
	// The node itself would take this one.
	b.has(b.reach(must(task.Send(b.ctx, b.Client, 1<<20-2, nil)), StateDead).Reason, "raise the proxy's limit")
	b.equal(runs.Load(), int64(2))
}

func TestAFailureThatAProxyRefusesIsReportedInShort(t *testing.T) {
	b := setUp(t)
	b.Client = b.limited(16 << 10)
	task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{Visibility: time.Hour}, func(context.Context, *Job[int]) (int, error) {
		return 0, errors.New(strings.Repeat("down ", 10_000))
	})
	b.has(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead).Reason, "down")
}

func TestAnyBytesComeBackAsTheyWere(t *testing.T) {
	b := setUp(t)
	padding := strings.Repeat("text ", 100)
	for _, value := range []string{"", padding + "\x00\n\"\\<é😀\u2028\x7f", padding + "\xff", strings.Repeat("\x00", 1<<20)} {
		must(b.Cache.Put(b.ctx, b.name, []byte(value), nil))
		b.equal(b.value(b.name) == value, true)
	}
}
