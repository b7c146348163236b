package trine

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// answeringCalls gives the bench a client for which each call is over at once. Its result is whether it may have waited.
func (b *bench) answeringCalls() {
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/queue/step" {
			node.ServeHTTP(w, r)
			return
		}
		called := peek(r)["call"].(map[string]any)
		fmt.Fprintf(w, `{"kind": "call", "state": "done", "value": {"text": "%v"}}`, called["may_wait"] == true)
	})
}

func TestACallWaitsOnlyWhereThatHoldsNothingUp(t *testing.T) {
	for name, c := range map[string]struct {
		slots                                       int
		timeout                                     time.Duration
		isOwnQueue, isInBranch, isStopping, mayWait bool
	}{
		"another queue":          {slots: 1, mayWait: true},
		"own queue with a slot":  {slots: 2, isOwnQueue: true, mayWait: true},
		"own queue without one":  {slots: 1, isOwnQueue: true},
		"in a branch":            {isInBranch: true},
		"in a worker that stops": {isStopping: true},
		"long timeout":           {timeout: time.Hour, mayWait: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := setUp(t)
			b.answeringCalls()
			callee := Task[int, bool]{Name: "callee", Queue: b.name + "other"}
			if c.isOwnQueue {
				callee.Queue = b.name
			}
			config := WorkerConfig{Concurrency: c.slots, Grace: patience}
			task := serve(b, Task[int, bool]{Timeout: c.timeout}, config, func(ctx context.Context, job *Job[int]) (mayWait bool, err error) {
				call := func(ctx context.Context) (err error) {
					mayWait, err = callee.Call(ctx, "call", 0, nil)
					return err
				}
				if c.isStopping {
					job.attempt.in.stop(nil)
				}
				if c.isInBranch {
					err = All(ctx, call)
				} else {
					err = call(ctx)
				}
				if err == nil && job.attempt.hasWaitedForCall.Load() != mayWait {
					t.Error("the attempt does not know whether it has waited")
				}
				return mayWait, err
			})
			b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), c.mayWait)
		})
	}
}

func TestACallDoesNotWaitOnceHalfOfTheTimeoutIsUsed(t *testing.T) {
	b := setUp(t)
	mayWaitWith := func(left time.Duration) bool {
		ctx, cancel := context.WithTimeout(b.ctx, left)
		defer cancel()
		a := &attempt{ctx: ctx, handler: handler{timeout: 2 * time.Hour}, in: &intake{workerRun: &workerRun{taking: b.ctx}}}
		return (&branch{attempt: a}).mayWaitFor("other")
	}
	b.ctx = context.WithoutCancel(b.ctx)
	b.equal([]bool{mayWaitWith(90 * time.Minute), mayWaitWith(time.Hour)}, []bool{true, false})
}

func TestATimeoutAfterAWaitedCallUsesNoAttempt(t *testing.T) {
	b := setUp(t)
	var runs atomic.Int64
	task := serve(b, Task[int, int]{MaxAttempts: 1, Timeout: time.Millisecond}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (int, error) {
		// A real call would wait only under a timeout of seconds, and only on a fast machine.
		job.attempt.hasWaitedForCall.Store(runs.Add(1) == 1)
		<-ctx.Done()
		return 0, nil
	})
	b.has(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead).Reason, "timeout")
	b.equal(runs.Load(), int64(2))
}

func TestAJobMakesManyCallsWhetherOrNotTheyAreAnsweredInTime(t *testing.T) {
	const calls = 20
	b, e := setUp(t), new(effects)
	double := b.callee(b.name+"double", func(job *Job[int]) (int, error) {
		return 2 * job.Args * e.note(fmt.Sprint(job.Args)), nil
	})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (sum int, _ error) {
		for number := range calls {
			doubled, err := double.Call(ctx, fmt.Sprint(number), number, nil)
			if err != nil {
				return 0, err
			}
			sum += doubled
		}
		return sum, nil
	})
	b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), calls*(calls-1))
}
