package trine

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"testing"
)

func TestTheEventsBeforeABookmarkOutlastARetry(t *testing.T) {
	for name, isInStep := range map[string]bool{"outside a step": false, "in a step": true} {
		t.Run(name, func(t *testing.T) {
			b := setUp(t)
			task := serve(b, thrice, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (string, error) {
				write := func(ctx context.Context) (string, error) {
					var isHalfDone bool
					if err := job.LoadProgress(ctx, &isHalfDone); err != nil || isHalfDone {
						return "", errors.Join(err, Emit(ctx, "second"))
					}
					return "", errors.Join(Emit(ctx, "first"), job.SaveProgress(ctx, true), Emit(ctx, "void"), errDown)
				}
				if isInStep {
					return Step(ctx, "write", write)
				}
				return write(ctx)
			})
			want := map[string][]string{"": {`"first"`}, "from 1": {`"second"`}}
			if isInStep {
				want = map[string][]string{"write": {`"first"`}, "write from 1": {`"second"`}}
			}
			b.equal(b.shown(must(task.Send(b.ctx, b.Client, 0, nil))), want)
		})
	}
}

func TestASaveNamesItsPartOnlyWhereAnEventWouldBeSent(t *testing.T) {
	b := setUp(t)
	var mutex sync.Mutex
	var parts []any
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/progress" {
			mutex.Lock()
			parts = append(parts, peek(r)["step"])
			mutex.Unlock()
		}
		node.ServeHTTP(w, r)
	})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (int, error) {
		save := func(ctx context.Context) (int, error) { return 0, job.SaveProgress(ctx, 1) }
		must(save(ctx))
		_ = job.LoadProgress(ctx, new(int))
		must(save(b.ctx))
		must(Step(ctx, "one", save))
		must(save(ctx))
		_, err := Wait[any](ctx, "go", 0)
		must(save(context.WithoutCancel(ctx)))
		return 0, err
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.awaitWait(sent, "go")
	must(b.Signal(b.ctx, sent, "go", nil))
	b.reach(sent, StateDone)
	mutex.Lock()
	defer mutex.Unlock()
	first, replay := []any{nil, nil, "one", "after one", nil}, []any{nil, nil, nil, "after go"}
	b.equal(parts, slices.Concat(first, replay))
}
