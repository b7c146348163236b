package trine

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

const someParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func (b *bench) withTraceState(state string) context.Context {
	return WithTrace(b.ctx, map[string]string{"traceparent": someParent, "tracestate": state})
}

func headersOfJob(_ context.Context, job *Job[int]) (map[string]string, error) {
	return job.Headers, nil
}

func TestAnOddOrHugeTraceStateIsLeftOut(t *testing.T) {
	b := setUp(t)
	task := serve(b, Task[int, map[string]string]{}, WorkerConfig{}, headersOfJob)
	// Like nginx, this proxy refuses long headers.
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if len(r.Header.Get("tracestate")) > 8<<10 {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		node.ServeHTTP(w, r)
	})
	for _, state := range []string{strings.Repeat("x", 9000), "a\nb"} {
		sent, err := task.Send(b.withTraceState(state), client, 0, &SendOpts{Headers: map[string]string{"a": "b"}})
		b.ok(err)
		b.equal(must(task.Result(b.ctx, b.Client, sent)), map[string]string{"a": "b", "traceparent": someParent})
	}
}

func TestATracerThatPanicsFailsNoSend(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name}
	for _, config := range []Config{
		{InjectTrace: func(context.Context, map[string]string) { panic("down") }},
		{StartSpan: func(context.Context, Span) (context.Context, func(error)) { panic("down") }},
		{StartSpan: func(context.Context, Span) (context.Context, func(error)) { return nil, nil }},
		{StartSpan: func(ctx context.Context, _ Span) (context.Context, func(error)) {
			return ctx, func(error) { panic("down") }
		}},
	} {
		b.equal(must(task.Send(b.ctx, b.connect(config), 0, nil)).ID != 0, true)
	}
}

func TestATraceFitsAFullBatch(t *testing.T) {
	b := setUp(t)
	topic := b.Topic(b.name)
	b.ok(topic.Declare(b.ctx))
	publications := slices.Repeat([]Publication{{Body: []byte(strings.Repeat("x", 4000))}}, batchMax)
	b.ok(errorOf(topic.PublishMany(b.withTraceState(strings.Repeat("x", 3900)), publications)))
}

func TestATraceLeavesRoomForTheHeaderOfACall(t *testing.T) {
	b := setUp(t)
	child := Task[int, map[string]string]{Name: "child", Queue: b.name, Keep: time.Hour}
	parent := Task[int, map[string]string]{Name: "parent", Queue: b.name, Keep: time.Hour, MaxAttempts: 1}
	worker := NewWorker(b.Client, WorkerConfig{})
	child.Handle(worker, headersOfJob)
	parent.Handle(worker, func(ctx context.Context, _ *Job[int]) (map[string]string, error) {
		return child.Call(ctx, "child", 0, nil)
	})
	b.start(worker)
	state := strings.Repeat("x", headersBytesMax-len("traceparent"+someParent+"tracestate"))
	headers, err := parent.Result(b.ctx, b.Client, must(parent.Send(b.withTraceState(state), b.Client, 0, nil)))
	b.ok(err)
	b.equal(slices.Sorted(maps.Keys(headers)), []string{"traceparent", "trine-caller"})
}
