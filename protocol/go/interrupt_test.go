package trine

import (
	"context"
	"errors"
	"net/http"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"
)

// idler returns a function that tells of its start, and returns no error at the end of its context.
func idler(began chan<- struct{}) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		began <- struct{}{}
		<-ctx.Done()
		return 0, nil
	}
}

func TestAStopGivesBackAJobAndAStepThatReturnNoError(t *testing.T) {
	b := setUp(t)
	task, began := Task[bool, int]{Name: "task", Queue: b.name, MaxAttempts: 1}, make(chan struct{}, 2)
	handler := func(work func(context.Context) (int, error)) func(context.Context, *Job[bool]) (int, error) {
		return func(ctx context.Context, job *Job[bool]) (int, error) {
			if job.Args {
				return Step(ctx, "work", work)
			}
			return work(ctx)
		}
	}
	worker := NewWorker(b.Client, WorkerConfig{Grace: time.Millisecond})
	task.Handle(worker, handler(idler(began)))
	jobs := must(task.SendMany(b.ctx, b.Client, []bool{false, true}, nil))
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- worker.Run(ctx) }()
	next(b, began)
	next(b, began)
	stop()
	b.ok(next(b, ended))
	task = serve(b, task, WorkerConfig{}, handler(func(context.Context) (int, error) { return 7, nil }))
	for _, sent := range jobs {
		result, err := task.Result(b.ctx, b.Client, sent)
		b.ok(err)
		b.equal(result, 7)
	}
}

func TestATimeoutFailsAJobThatReturnsNoError(t *testing.T) {
	b := setUp(t)
	brief := Task[int, int]{MaxAttempts: 1, Timeout: time.Millisecond}
	task := serve(b, brief, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) {
		<-ctx.Done()
		return 0, nil
	})
	var dead *JobError
	b.equal(errors.As(errorOf(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), &dead), true)
	b.has(dead.Reason, "took too long")
}

func TestALongLeaseHidesNoCancelAndNoForcedRelease(t *testing.T) {
	b := setUp(t)
	contexts := make(chan context.Context, 1)
	task := serve(b, Task[int, int]{}, WorkerConfig{Visibility: time.Hour}, func(ctx context.Context, _ *Job[int]) (int, error) {
		contexts <- ctx
		<-ctx.Done()
		return 0, nil
	})
	sent, lock := must(task.Send(b.ctx, b.Client, 0, nil)), must(b.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	job := next(b, contexts)
	b.ok(b.Cancel(b.ctx, sent))
	b.ok(b.Do(b.ctx, "lock/force-release", fields{"lock": b.name}, nil))
	for _, ctx := range []context.Context{job, lock.Context()} {
		next(b, ctx.Done())
		b.is(context.Cause(ctx), ErrLost)
	}
}

func TestARunThatGivesUpLeavesNoGoroutineOfItsOwn(t *testing.T) {
	b := setUp(t)
	client, isCutOff := b.severable()
	clock := takeOver(&client.clock)
	task, began := Task[int, int]{Name: "task", Queue: b.name}, make(chan struct{}, 1)
	worker := NewWorker(client, WorkerConfig{Grace: time.Millisecond, Visibility: time.Hour})
	task.Handle(worker, func(context.Context, *Job[int]) (int, error) { return idler(began)(t.Context()) })
	must(task.Send(b.ctx, b.Client, 0, nil))
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	ended := make(chan error, 1)
	// Goroutines inherit the label, which tells them from those of other tests.
	go pprof.Do(ctx, pprof.Labels("test", b.name), func(ctx context.Context) { ended <- worker.Run(ctx) })
	next(b, began)
	isCutOff.Store(true)
	stop()
	b.advanceUntil(clock, time.Second, "Run returns", func() bool { return len(ended) > 0 })
	b.is(next(b, ended), ErrStopping)
	b.until("only the handler is left", func() bool {
		var stacks strings.Builder
		b.ok(pprof.Lookup("goroutine").WriteTo(&stacks, 1))
		left := slices.DeleteFunc(strings.Split(stacks.String(), "\n\n"), func(stack string) bool {
			return !strings.Contains(stack, b.name) || !strings.Contains(stack, "trine.example/trine.")
		})
		return len(left) == 1 && strings.Contains(left[0], "idler")
	})
}

func TestAWaitThatItsContextEndsIsNoOutage(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name}
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	must(b.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	b.ok(b.Do(b.ctx, "cache/fill", fields{"key": b.name, "lease_ms": 300_000}, nil))
	for _, wait := range []func(context.Context, *Client) error{
		func(ctx context.Context, c *Client) error { return errorOf(c.Lock(ctx, b.name, nil)) },
		func(ctx context.Context, c *Client) error { return errorOf(task.Result(ctx, c, sent)) },
		func(ctx context.Context, c *Client) error { return errorOf(c.Cache.Changed(ctx, b.name, "")) },
		func(ctx context.Context, c *Client) error { return errorOf(c.Cache.GetOrFill(ctx, b.name, nil, nil)) },
	} {
		ctx, cancel := context.WithCancelCause(b.ctx)
		err := wait(ctx, b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			cancel(context.DeadlineExceeded)
			node.ServeHTTP(w, r)
		}))
		b.is(err, context.DeadlineExceeded)
		b.equal(errors.As(err, new(*Error)), false)
	}
}
