// These tests run on real nodes of the program that TRINE_BIN names. They hold what is Go's own; what all clients
// share is in protocol/conformance.
package trine

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"reflect"
	"sync/atomic"
	"testing"
	"time"
)

// patience is longer than anything that works takes, even on a loaded machine.
const patience = 2 * time.Minute

var program = cmp.Or(os.Getenv("TRINE_BIN"), "trine")

// The addresses of the node, for HTTP and for the native protocol.
var nodeURL, nodeEndpoint string

func TestMain(m *testing.M) {
	node := exec.Command(program, "up", "--ephemeral")
	output, _ := node.StdoutPipe()
	if err := node.Start(); err != nil {
		log.Fatalf("set TRINE_BIN to the program trine: %v", err)
	}
	var addresses struct{ HTTP, Client string }
	if err := json.NewDecoder(output).Decode(&addresses); err != nil {
		log.Fatalf("the node has not started: %v", err)
	}
	nodeURL, nodeEndpoint = addresses.HTTP, addresses.Client
	// This is how trinetest finds the program.
	_ = os.Setenv("TRINE_BINARY", program)
	m.Run()
	_ = node.Process.Signal(os.Interrupt)
	_ = node.Wait()
}

// fields is any JSON object.
type fields map[string]any

// A bench is what a test works with. Its name is a {tag} that no other test has.
type bench struct {
	*testing.T
	*Client
	ctx  context.Context
	name string
}

func setUp(t *testing.T) *bench { return setUpFor(t, patience) }

// setUpLong is for a test that makes hundreds of requests one after the other. A loaded machine takes minutes for those.
func setUpLong(t *testing.T) *bench { return setUpFor(t, 4*patience) }

func setUpFor(t *testing.T, limit time.Duration) *bench {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	b := &bench{T: t, ctx: ctx, name: "{" + rand.Text() + "}"}
	b.Client = b.connect(Config{})
	return b
}

func (b *bench) connect(config Config) *Client {
	if config.URLs == nil {
		config.URLs = []string{nodeURL}
	}
	config.Logger, config.Timeout = slog.New(slog.DiscardHandler), cmp.Or(config.Timeout, patience)
	client, err := NewClient(config)
	b.ok(err)
	client.answerTime, client.probeTime, client.silentTicks = patience, patience, int(patience/watchTick)
	client.outageTime, client.fetchTime = config.Timeout, patience
	b.Cleanup(client.Close)
	return client
}

// through returns a client whose requests go to a function, which may pass them on to the node.
func (b *bench) through(serve func(w http.ResponseWriter, r *http.Request, node http.Handler)) *Client {
	return b.connect(Config{URLs: []string{b.standIn(serve)}})
}

// standIn returns the address of such a function. Like some proxies, it has no streams, so each call is a request.
func (b *bench) standIn(serve func(w http.ResponseWriter, r *http.Request, node http.Handler)) string {
	return b.proxy(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/stream" {
			http.NotFound(w, r)
		} else {
			serve(w, r, node)
		}
	})
}

func (b *bench) proxy(serve func(w http.ResponseWriter, r *http.Request, node http.Handler)) string {
	target, _ := url.Parse(nodeURL)
	node := httputil.NewSingleHostReverseProxy(target)
	node.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve(w, r, node) }))
	b.Cleanup(proxy.Close)
	return proxy.URL
}

// start runs a worker until the end of the test, and returns what Run returns.
func (b *bench) start(w *Worker) <-chan error {
	if w.suspects == processSuspects {
		// The tests run side by side, and the suspects of one must not hold up the jobs of another.
		w.suspects = newSuspects()
	}
	ended := make(chan error, 1)
	go func() { ended <- w.Run(b.ctx) }()
	return ended
}

func (b *bench) declare(policy fields) {
	b.ok(b.Do(b.ctx, "queue/declare", fields{"queue": b.name, "policy": policy}, nil))
}

func (b *bench) ok(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b *bench) is(err, want error) {
	b.Helper()
	if !errors.Is(err, want) {
		b.Fatalf("the error is %v, and not %v", err, want)
	}
}

func (b *bench) equal(got, want any) {
	b.Helper()
	if !reflect.DeepEqual(got, want) {
		b.Fatalf("got %#v, want %#v", got, want)
	}
}

func (b *bench) until(what string, holds func() bool) {
	b.Helper()
	for !holds() {
		if realClock.sleep(b.ctx, 20*time.Millisecond); b.ctx.Err() != nil {
			b.Fatalf("waited in vain until %s", what)
		}
	}
}

// reach waits until a job has a state.
func (b *bench) reach(job Ref, state State) (status Status) {
	b.Helper()
	b.until("the job is "+string(state), func() bool {
		status = must(b.Status(b.ctx, job))
		return status.State == state
	})
	return status
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func next[T any](b *bench, from <-chan T) (value T) {
	b.Helper()
	select {
	case value = <-from:
	case <-b.ctx.Done():
		b.Fatal("waited in vain for an event")
	}
	return value
}

// serve starts a worker with one task of the test's queue, and returns that task.
func serve[A, R any](b *bench, task Task[A, R], config WorkerConfig, fn func(context.Context, *Job[A]) (R, error)) Task[A, R] {
	task.Name, task.Queue, task.Keep = "task", b.name, time.Hour
	worker := NewWorker(b.Client, config)
	task.Handle(worker, fn)
	b.start(worker)
	return task
}

// severable returns a client whose requests are cut off while the flag is set.
func (b *bench) severable() (*Client, *atomic.Bool) {
	var isCutOff atomic.Bool
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if isCutOff.Load() {
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	}), &isCutOff
}
