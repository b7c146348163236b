package trine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func upTo(count int) []int {
	all := make([]int, count)
	for i := range all {
		all[i] = i
	}
	return all
}

// child names a task in a queue of its own, and starts a worker for it unless the handler is nil.
func child[A, R any](b *bench, task Task[A, R], handler func(context.Context, *Job[A]) (R, error)) Task[A, R] {
	task.Name, task.Queue = "child", b.name+"child"
	if handler != nil {
		worker := NewWorker(b.Client, WorkerConfig{Concurrency: 32})
		task.Handle(worker, handler)
		b.start(worker)
	}
	return task
}

// runOnce returns the end of a job with one attempt.
func runOnce[R any](b *bench, handler func(context.Context) (R, error)) (R, error) {
	task := serve(b, Task[int, R]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (R, error) { return handler(ctx) })
	return task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))
}

func valuesOf[R any](outcomes []ItemOutcome[R], err error) (values []R, _ error) {
	for _, outcome := range outcomes {
		values, err = append(values, outcome.Value), errors.Join(err, outcome.Err)
	}
	return values, err
}

// counting gives the bench a client that counts its requests to a route.
func (b *bench) counting(route string) *atomic.Int64 {
	requests := new(atomic.Int64)
	b.Client, _ = b.tapped(func(f tappedFrame) bool {
		if f.is(frameCall, route) {
			requests.Add(1)
		}
		return true
	})
	return requests
}

// A countedItem counts how often it is encoded.
type countedItem struct{ encodings *atomic.Int64 }

func (c countedItem) MarshalJSON() ([]byte, error) {
	return fmt.Append(nil, c.encodings.Add(1)), nil
}

func TestAMapReturnsItsOutcomesInOrderFromSeveralBatchesAndPages(t *testing.T) {
	const items, failing = 600, 300
	b := setUp(t)
	finishes := b.counting("queue/finish-items")
	var runs atomic.Int64
	padded := func(number int) string { return fmt.Sprintf("%1000d", number) }
	pad := child(b, Task[int, string]{}, func(_ context.Context, job *Job[int]) (string, error) {
		if runs.Add(1); job.Args == failing {
			return "", Reject(errDown)
		}
		return padded(job.Args), nil
	})
	wrong, err := runOnce(b, func(ctx context.Context) (wrong []int, _ error) {
		outcomes, err := pad.Map(ctx, "pad", upTo(items), nil)
		if err != nil {
			return nil, err
		}
		for i, outcome := range outcomes {
			if outcome.Value != padded(i) {
				wrong = append(wrong, i)
			}
		}
		var ended *JobError
		if len(outcomes) != items || !errors.As(outcomes[failing].Err, &ended) || !strings.Contains(ended.Reason, errDown.Error()) {
			return nil, fmt.Errorf("%d outcomes, with the error %v", len(outcomes), ended)
		}
		return wrong, nil
	})
	b.ok(err)
	b.equal(wrong, []int{failing})
	b.equal(runs.Load(), int64(items))
	b.equal(finishes.Load() > 0 && finishes.Load() < items/2, true)
}

func TestLargeItemsAndResultsGetRequestsOfTheirOwn(t *testing.T) {
	b := setUp(t)
	echo := child(b, Task[string, string]{}, func(_ context.Context, job *Job[string]) (string, error) { return job.Args, nil })
	items := []string{strings.Repeat("a", 900<<10), "b", strings.Repeat("c", 900<<10)}
	b.equal(must(runOnce(b, func(ctx context.Context) (bool, error) {
		values, err := valuesOf(echo.Map(ctx, "echo", items, nil))
		return slices.Equal(values, items), err
	})), true)
}

func TestOnlyAKeptResultOfAnItemIsInTheCache(t *testing.T) {
	for _, keep := range []time.Duration{0, time.Hour} {
		t.Run(keep.String(), func(t *testing.T) {
			b := setUp(t)
			task := child(b, Task[int, uint64]{Keep: keep}, func(_ context.Context, job *Job[int]) (uint64, error) { return job.ID, nil })
			ids := must(runOnce(b, func(ctx context.Context) ([]uint64, error) { return valuesOf(task.Map(ctx, "ids", upTo(2), nil)) }))
			status := must(b.Status(b.ctx, JobRef{Queue: task.Queue, ID: ids[1]}))
			b.equal(string(status.Result) == fmt.Sprint(ids[1]), keep > 0)
		})
	}
}

func TestAKeptResultExpiresInTimeAndStillReachesItsMap(t *testing.T) {
	b := setUp(t)
	task := child(b, Task[int, uint64]{Keep: time.Millisecond}, func(_ context.Context, job *Job[int]) (uint64, error) { return job.ID, nil })
	ids := must(runOnce(b, func(ctx context.Context) ([]uint64, error) { return valuesOf(task.Map(ctx, "ids", upTo(1), nil)) }))
	b.equal(ids[0] > 0, true)
	b.until("the result is gone", func() bool { return must(b.Status(b.ctx, JobRef{Queue: task.Queue, ID: ids[0]})).Result == nil })
}

func TestAResultThatIsTooLargeForItsMapEndsTheParent(t *testing.T) {
	b := setUp(t)
	task := child(b, Task[int, string]{}, func(context.Context, *Job[int]) (string, error) { return strings.Repeat("x", 1<<20), nil })
	_, err := runOnce(b, func(ctx context.Context) (int, error) { return 0, errorOf(task.Map(ctx, "all", upTo(1), nil)) })
	b.has(fmt.Sprint(err), "store such results elsewhere")
}

func TestAnItemWithoutAResultIsOnlyAcknowledged(t *testing.T) {
	b := setUp(t)
	finishes := b.counting("queue/finish-items")
	task := child(b, Task[int, any]{}, func(context.Context, *Job[int]) (any, error) { return nil, nil })
	values := must(runOnce(b, func(ctx context.Context) ([]any, error) { return valuesOf(task.Map(ctx, "all", upTo(2), nil)) }))
	b.equal(values, []any{nil, nil})
	b.equal(finishes.Load(), int64(0))
}

func TestLostRequestsOfAMapNeitherDoubleNorLoseAnItem(t *testing.T) {
	b, e := setUp(t), new(effects)
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		switch {
		case r.URL.Path == "/v1/queue/map" && e.note("map") == 1:
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		case r.URL.Path == "/v1/queue/finish-items" && e.note("finish") == 1:
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	runs := child(b, Task[int, int]{}, func(_ context.Context, job *Job[int]) (int, error) { return e.note(fmt.Sprint(job.Args)), nil })
	values := must(runOnce(b, func(ctx context.Context) ([]int, error) { return valuesOf(runs.Map(ctx, "all", upTo(3), nil)) }))
	b.equal(values, []int{1, 1, 1})
}

func TestAReplayEncodesNoItemAndAtOnceBoundsTheJobs(t *testing.T) {
	b := setUp(t)
	var encodings, running atomic.Int64
	beside := child(b, Task[any, int64]{}, func(context.Context, *Job[any]) (int64, error) {
		defer running.Add(-1)
		return running.Add(1), nil
	})
	items := slices.Repeat([]any{countedItem{&encodings}}, 4)
	values := must(runOnce(b, func(ctx context.Context) ([]int64, error) {
		return valuesOf(beside.Map(ctx, "all", items, &MapOpts{AtOnce: 1}))
	}))
	b.equal(values, []int64{1, 1, 1, 1})
	b.equal(encodings.Load(), int64(4))
}

func TestAMapThatCannotBeSentMakesNoRequest(t *testing.T) {
	endingWith := func(last any) []any { return append(make([]any, batchMax), last) }
	for reason, c := range map[string]struct {
		items []any
		opts  MapOpts
	}{
		"item 256 of map":        {items: endingWith(math.NaN())},
		"the limit is 1048576":   {items: endingWith(strings.Repeat("x", bodyBytesMax))},
		"the limit is 100000":    {items: make([]any, mapItemsMax+1)},
		"leave out Unique":       {opts: MapOpts{SendOpts: SendOpts{Unique: "key"}}},
		"give 0 for no limit":    {opts: MapOpts{AtOnce: -1}},
		"leave out Delay and At": {opts: MapOpts{AtOnce: 1, SendOpts: SendOpts{Delay: time.Second}}},
	} {
		t.Run(reason, func(t *testing.T) {
			b := setUp(t)
			requests := b.counting("queue/map")
			_, err := runOnce(b, func(ctx context.Context) ([]int, error) {
				return valuesOf(child(b, Task[any, int]{}, nil).Map(ctx, "all", c.items, &c.opts))
			})
			b.has(fmt.Sprint(err), reason)
			b.equal(requests.Load(), int64(0))
		})
	}
}

func TestOutcomesThatDoNotFitTheReplayFailTheAttempt(t *testing.T) {
	for reason, replayed := range map[string]int{"has no items, but had some": 0, "has 3 items, but had 2": 3, "does not fit its type": 2} {
		t.Run(reason, func(t *testing.T) {
			b := setUp(t)
			texts := child(b, Task[int, string]{}, func(context.Context, *Job[int]) (string, error) { return "text", nil })
			numbers, items := Task[int, int]{Name: texts.Name, Queue: texts.Queue}, new(atomic.Int64)
			items.Store(2)
			_, err := runOnce(b, func(ctx context.Context) (int, error) {
				_, _ = numbers.Map(ctx, "all", upTo(int(items.Swap(int64(replayed)))), nil)
				return 0, nil
			})
			b.has(fmt.Sprint(err), reason)
		})
	}
}

func TestAMapUnderALockIsRefusedUnlessItIsEmpty(t *testing.T) {
	b := setUp(t)
	task := child(b, Task[int, int]{}, nil)
	_, err := runOnce(b, func(ctx context.Context) (int, error) {
		return 0, b.WithLock(ctx, b.name, nil, func(ctx context.Context, _ *Lock) error {
			return errors.Join(errorOf(task.Map(ctx, "none", nil, nil)), errorOf(task.Map(ctx, "one", upTo(1), nil)))
		})
	})
	b.has(fmt.Sprint(err), `step "one" would release lock`)
}

// sendChild is the same step as a call and as a map.
var sendChild = map[string]func(ctx context.Context, task Task[int, int], arg int, opts SendOpts) error{
	"call": func(ctx context.Context, task Task[int, int], arg int, opts SendOpts) error {
		return errorOf(task.Call(ctx, fmt.Sprint(arg), arg, &opts))
	},
	"map": func(ctx context.Context, task Task[int, int], arg int, opts SendOpts) error {
		return errorOf(task.Map(ctx, fmt.Sprint(arg), []int{arg}, &MapOpts{SendOpts: opts}))
	},
}

// A waitingChild is a job of the queue of child, as a search shows it.
type waitingChild struct {
	ID       uint64
	Priority int
}

// awaitChildren sends a parent with a child for each of the options, and returns those when they all wait.
func (b *bench) awaitChildren(kind string, parentOpts *SendOpts, all ...SendOpts) (parent Sent, children []waitingChild) {
	task := child(b, Task[int, int]{}, nil)
	var branches []func(context.Context) error
	for i, opts := range all {
		branches = append(branches, func(ctx context.Context) error { return sendChild[kind](ctx, task, i, opts) })
	}
	parents := serve(b, Task[int, int]{}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) { return 0, All(ctx, branches...) })
	parent = must(parents.Send(b.ctx, b.Client, 0, parentOpts))
	b.reach(parent, StateDelayed)
	return parent, b.waitingChildren()
}

func (b *bench) waitingChildren() []waitingChild {
	var found struct{ Messages []waitingChild }
	b.ok(b.Do(b.ctx, "queue/search", fields{"queue": b.name + "child"}, &found))
	return found.Messages
}

func TestAChildHasThePriorityOfItsParentUnlessItNamesOne(t *testing.T) {
	for kind := range sendChild {
		t.Run(kind, func(t *testing.T) {
			b := setUp(t)
			_, children := b.awaitChildren(kind, &SendOpts{Priority: 7}, SendOpts{}, SendOpts{Priority: 3}, SendOpts{HasPriority: true})
			priorities := map[int]bool{}
			for _, child := range children {
				priorities[child.Priority] = true
			}
			b.equal(slices.Sorted(maps.Keys(priorities)), []int{0, 3, 7})
		})
	}
}

func TestOnlyADetachedChildOutlivesItsParent(t *testing.T) {
	for kind := range sendChild {
		t.Run(kind, func(t *testing.T) {
			b := setUp(t)
			parent, children := b.awaitChildren(kind, nil, SendOpts{}, SendOpts{Detached: true, Priority: 1})
			b.equal(len(children), 2)
			var stopped struct{ Count int }
			b.ok(b.Do(b.ctx, "queue/descendants", fields{"queue": b.name, "id": parent.ID}, &stopped))
			b.equal(stopped.Count, 1)
			b.ok(b.Cancel(b.ctx, parent))
			b.until("one child is left", func() bool { return len(b.waitingChildren()) == 1 })
			b.equal(b.waitingChildren()[0].Priority, 1)
		})
	}
}

func TestAMapContinuesAsMuchOfTheTraceAsFits(t *testing.T) {
	b := setUp(t)
	task := child(b, Task[int, map[string]string]{}, headersOfJob)
	crowded := map[string]string{}
	for i := range headersMax - itemHeaders - 1 {
		crowded[fmt.Sprint(i)] = "x"
	}
	headers := must(runOnce(b, func(ctx context.Context) ([]map[string]string, error) {
		ctx = WithTrace(ctx, map[string]string{"traceparent": someParent, "tracestate": "a=b"})
		return valuesOf(task.Map(ctx, "all", upTo(1), &MapOpts{SendOpts: SendOpts{Headers: crowded, Detached: true}}))
	}))
	b.equal([]string{headers[0]["traceparent"], headers[0]["tracestate"]}, []string{someParent, ""})
}
