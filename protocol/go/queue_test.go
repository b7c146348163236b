package trine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

func TestAQueueIsCountedPausedAndRetried(t *testing.T) {
	for _, partitions := range []int{1, 3} {
		t.Run(fmt.Sprint(partitions, " partitions"), func(t *testing.T) {
			b := setUp(t)
			b.declare(fields{"partitions": partitions})
			queue := b.Queue(b.name)
			awaitCounts := func(wanted Counts) {
				b.Helper()
				b.until(fmt.Sprintf("the queue has %+v", wanted), func() bool { return must(queue.Counts(b.ctx)) == wanted })
			}
			b.ok(queue.Pause(b.ctx))
			var isMended atomic.Bool
			task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
				if isMended.Load() {
					return job.Args, nil
				}
				return 0, errors.New(map[bool]string{true: "no stock", false: "down"}[job.Args < 10])
			})
			pages := make([]int, 2*failedPageSize+10)
			for i := range pages {
				pages[i] = i
			}
			jobs := must(task.SendMany(b.ctx, b.Client, pages, nil))
			must(task.Send(b.ctx, b.Client, 0, &SendOpts{Delay: time.Hour}))
			b.equal(must(queue.Counts(b.ctx)), Counts{Waiting: len(pages), Delayed: 1, Paused: true})
			b.ok(queue.Resume(b.ctx))
			awaitCounts(Counts{Dead: len(pages), Delayed: 1})

			failed := map[int]FailedJob{}
			for job, err := range queue.Failed(b.ctx, nil) {
				b.ok(err)
				failed[must(task.ArgsOf(job))] = job
			}
			b.equal(len(failed), len(pages))
			b.equal(failed[3].JobRef, jobs[3].JobRef)
			b.equal([]any{failed[3].Task, failed[3].Reason, failed[3].DiedAt.IsZero()}, []any{"task", "no stock", false})
			b.is(errorOf(Task[int, int]{Name: "other"}.ArgsOf(failed[3])), ErrInvalidArgument)

			isMended.Store(true)
			if partitions > 1 {
				b.is(b.Retry(b.ctx, JobRef{Queue: b.name, ID: failed[3].ID}), Code("QueuePartitioned"))
			}
			b.ok(b.Retry(b.ctx, failed[3]))
			b.equal(must(task.Result(b.ctx, b.Client, failed[3])), 3)
			b.is(b.Retry(b.ctx, failed[3]), ErrNoSuchJob)
			b.equal(must(queue.RetryFailed(b.ctx, &FailedOpts{Task: "other"})), 0)
			b.equal(must(queue.RetryFailed(b.ctx, &FailedOpts{Task: "task", Text: "no stock"})), 9)
			b.equal(must(queue.RetryFailed(b.ctx, nil)), len(pages)-10)
			awaitCounts(Counts{Delayed: 1})
		})
	}
}

func TestAQueueThatHasNeverHadAJobIsEmpty(t *testing.T) {
	b := setUp(t)
	queue := b.Queue(b.name)
	b.equal(must(queue.Counts(b.ctx)), Counts{})
	for job, err := range queue.Failed(b.ctx, nil) {
		t.Fatal(job, err)
	}
	b.equal(must(queue.RetryFailed(b.ctx, nil)), 0)
}

func TestADeadJobIsRetriedByItsUniqueKey(t *testing.T) {
	b := setUp(t)
	var hasFailed atomic.Bool
	task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{}, func(context.Context, *Job[int]) (int, error) {
		if hasFailed.Swap(true) {
			return 7, nil
		}
		return 0, errors.New("down")
	})
	byKey := JobRef{Queue: b.name, Unique: "u"}
	b.is(b.Retry(b.ctx, byKey), ErrNoSuchJob)
	sent := must(task.Send(b.ctx, b.Client, 0, &SendOpts{Unique: "u"}))
	b.reach(byKey, StateDead)
	b.ok(b.Retry(b.ctx, byKey))
	b.equal(must(task.Result(b.ctx, b.Client, sent)), 7)
}
