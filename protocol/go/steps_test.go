package trine

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// count is a step that counts its runs.
func count(ctx context.Context, name string, runs *atomic.Int64) error {
	return errorOf(Step(ctx, name, func(context.Context) (int64, error) { return runs.Add(1), nil }))
}

func TestASuspensionHoldsIfItsErrorIsIgnored(t *testing.T) {
	b := setUp(t)
	var later atomic.Int64
	task := serve(b, Task[int, string]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (string, error) {
		value, err := Wait[string](ctx, "go", 0)
		if err != nil && context.Cause(ctx) != ErrSuspended {
			t.Error("the context goes on")
		}
		_ = count(ctx, "later", &later)
		return value, nil
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.reach(sent, StateDelayed)
	b.equal(later.Load(), int64(0))
	b.equal(must(b.Signal(b.ctx, sent, "go", "on")), false)
	b.equal(must(task.Result(b.ctx, b.Client, sent)), "on")
	b.equal(later.Load(), int64(1))
}

func TestAWaitLetsTheOtherBranchesTakeTheirSteps(t *testing.T) {
	b := setUp(t)
	var asked, woken atomic.Int64
	task := serve(b, Task[int, string]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (answer string, _ error) {
		waited := make(chan struct{})
		err := All(ctx, func(ctx context.Context) (_ error) {
			defer close(waited)
			answer, _ = Wait[string](ctx, "first", 0)
			return nil
		}, func(ctx context.Context) error {
			<-waited
			return errors.Join(count(ctx, "ask", &asked), errorOf(Wait[any](ctx, "second", 0)), count(ctx, "woken", &woken))
		})
		return answer, err
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.reach(sent, StateDelayed)
	b.equal([]int64{asked.Load(), woken.Load()}, []int64{1, 0})
	must(b.Signal(b.ctx, sent, "second", nil))
	b.until("the second branch goes on", func() bool { return woken.Load() == 1 })
	must(b.Signal(b.ctx, sent, "first", "yes"))
	b.equal(must(task.Result(b.ctx, b.Client, sent)), "yes")
	b.equal([]int64{asked.Load(), woken.Load()}, []int64{1, 1})
}

func TestAFailureBeatsAWaitAndComesAfterTheOtherSteps(t *testing.T) {
	b := setUp(t)
	var slow atomic.Int64
	twice := Task[int, int]{MaxAttempts: 2, BackOff: BackOff{First: time.Millisecond}}
	task := serve(b, twice, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) {
		failed := make(chan struct{})
		return 0, All(ctx, func(ctx context.Context) error {
			defer close(failed)
			return errorOf(Step(ctx, "broken", func(context.Context) (int, error) { panic("down") }))
		}, func(ctx context.Context) error {
			<-failed
			return errors.Join(count(ctx, "slow", &slow), Sleep(ctx, "night", time.Hour))
		})
	})
	b.equal(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead).Reason, "panic: down")
	b.equal(slow.Load(), int64(1))
}

func TestAStepOfAnotherGoroutineEndsTheJobAlsoAfterAWait(t *testing.T) {
	b := setUp(t)
	putOff := make(chan struct{})
	task := serve(b, Task[bool, int]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, job *Job[bool]) (int, error) {
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			if job.Args {
				<-putOff
			}
			_ = count(ctx, "ask", new(atomic.Int64))
		}()
		if !job.Args {
			<-ended
		}
		return Wait[int](ctx, "answer", 0)
	})
	b.has(b.reach(must(task.Send(b.ctx, b.Client, false, nil)), StateDead).Reason, "trine.All")
	late := must(task.Send(b.ctx, b.Client, true, nil))
	b.reach(late, StateDelayed)
	close(putOff)
	b.has(b.reach(late, StateDead).Reason, "comes beside a wait")
}

func TestBadUsesOfStepsAreRefused(t *testing.T) {
	b := setUp(t)
	b.is(Sleep(b.ctx, "outside a job", 0), ErrInvalidArgument)
	b.has(errorOf(StepWith[int](b.ctx, "step", &StepOpts{MaxAttempts: -1}, nil)).Error(), "MaxAttempts")
	_, _, err := First(b.ctx, "step", signalBranch("same"), signalBranch("same"))
	b.has(err.Error(), "Label of its own")
}

func TestAnIgnoreThatArrivesLateCannotKeepASignalFromWakingTheJob(t *testing.T) {
	b := setUp(t)
	var hasHeldOne atomic.Bool
	held := make(chan fields, 1)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/ignore-steps" && !hasHeldOne.Swap(true) {
			held <- peek(r)
			w.WriteHeader(http.StatusGatewayTimeout)
			return
		}
		// The request reaches the node at the worst time, just before the job is put off.
		if r.URL.Path == "/v1/queue/snooze" && len(held) > 0 {
			_ = b.Do(b.ctx, "queue/ignore-steps", <-held, nil)
		}
		node.ServeHTTP(w, r)
	})
	task, worker := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}, NewWorker(client, WorkerConfig{})
	task.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) {
		atOnce := Branch[int]{"at once", func(context.Context) (int, error) { return 0, nil }}
		if _, _, err := First(ctx, "round", signalBranch("paid"), atOnce); err != nil {
			return 0, err
		}
		return Wait[int](ctx, "paid", 0)
	})
	b.start(worker)
	job := must(task.Send(b.ctx, b.Client, 0, nil))
	b.awaitWait(job, "round")
	must(b.Signal(b.ctx, job, "paid", 7))
	b.equal(must(b.Status(b.ctx, job)).State == StateDelayed, false)
	b.equal(string(b.reach(job, StateDone).Result), "7")
}

func TestAWaitUnderALockIsRefusedBeforeItBegins(t *testing.T) {
	b := setUp(t)
	var later atomic.Int64
	sleep := func(ctx context.Context) error { return Sleep(ctx, "pause", time.Millisecond) }
	task := serve(b, Task[string, int]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, job *Job[string]) (int, error) {
		return 0, b.WithLock(ctx, job.Queue, nil, func(held context.Context, _ *Lock) error {
			switch job.Args {
			case "sleep":
				_ = sleep(held)
			case "outer context":
				_ = sleep(ctx)
			case "wait":
				_, _ = Wait[any](held, "pause", time.Millisecond)
			case "branch":
				_ = All(held, sleep)
			}
			return count(held, "later", &later)
		})
	})
	for _, form := range []string{"sleep", "outer context", "wait", "branch"} {
		_, err := task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, form, nil)))
		if err == nil || !strings.Contains(err.Error(), `step "pause" would release lock`) {
			t.Errorf("%s: %v", form, err)
		}
	}
	b.equal(later.Load(), int64(0))
}

func TestAJobMayWaitAfterItsLockAndBesideOne(t *testing.T) {
	b := setUp(t)
	var paid atomic.Int64
	task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (int, error) {
		if err := b.WithLock(ctx, job.Queue, nil, func(context.Context, *Lock) error { return nil }); err != nil {
			return 0, err
		}
		locked, waited := make(chan struct{}), make(chan struct{})
		return 7, All(ctx, func(ctx context.Context) error {
			return b.WithLock(ctx, job.Queue, nil, func(ctx context.Context, _ *Lock) error {
				close(locked)
				<-waited
				return count(ctx, "pay", &paid)
			})
		}, func(ctx context.Context) error {
			defer close(waited)
			<-locked
			return Sleep(ctx, "beside", time.Millisecond)
		})
	})
	b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), 7)
	b.equal(paid.Load(), int64(1))
}

func TestABranchMayOnlyRepeatAQuestionAboutAPatch(t *testing.T) {
	b := setUp(t)
	b.is(errorOf(Patched(b.ctx, strings.Repeat("x", stepNameBytesMax))), ErrInvalidArgument)
	answers := must(runOnce(b, func(ctx context.Context) (answers []string, _ error) {
		ask := func(ctx context.Context) error {
			answers = append(answers, fmt.Sprint(Patched(ctx, "tax")))
			return nil
		}
		err := errors.Join(All(ctx, ask), ask(ctx), All(ctx, ask))
		return answers, err
	}))
	b.has(answers[0], `ask trine.Patched(ctx, "tax") before the branches begin`)
	b.equal(answers[1:], []string{"true <nil>", "true <nil>"})
}
