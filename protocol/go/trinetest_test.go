// These tests use the package trinetest as a program does, from outside the module's own package.
package trine_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"trine.example/trine"
	"trine.example/trine/trinetest"
)

func TestRunGivesAHandlerARealJob(t *testing.T) {
	t.Parallel()
	node := trinetest.Start(t)
	task := trine.Task[int, int]{Name: "order", Queue: "orders"}
	result, err := trinetest.Run(node, task, func(ctx context.Context, job *trine.Job[int]) (page int, err error) {
		_, sendErr := task.Send(ctx, node.Client, 0, &trine.SendOpts{If: job})
		if err := errors.Join(sendErr, job.SaveProgress(ctx, job.Args), job.LoadProgress(ctx, &page)); err != nil {
			return 0, err
		}
		return trine.Step(ctx, "double", func(context.Context) (int, error) { return 2 * page, nil })
	}, 7)
	if result != 14 || err != nil {
		t.Fatal(result, err)
	}
	if counts, err := node.Client.Queue("orders").Counts(t.Context()); counts != (trine.Counts{Waiting: 1}) || err != nil {
		t.Fatal(counts, err)
	}
}

func TestRunEndsAfterOneAttemptHoweverThatEnds(t *testing.T) {
	t.Parallel()
	node := trinetest.Start(t)
	down := errors.New("down")
	run := func(task trine.Task[int, any], handle func(context.Context) (any, error)) error {
		task.Name, task.BackOff = "task", trine.BackOff{First: time.Millisecond}
		attempts := 0
		_, err := trinetest.Run(node, task, func(ctx context.Context, _ *trine.Job[int]) (any, error) {
			attempts++
			return handle(ctx)
		}, 0)
		if attempts > 1 {
			t.Errorf("%d attempts have run", attempts)
		}
		return err
	}
	plain := trine.Task[int, any]{}
	if err := run(plain, func(context.Context) (any, error) { return nil, down }); err != down {
		t.Error(err)
	}
	if err := run(plain, func(context.Context) (any, error) { panic("down") }); !strings.Contains(err.Error(), "panic: down") {
		t.Error(err)
	}
	if err := run(plain, func(ctx context.Context) (any, error) { return nil, trine.Sleep(ctx, "nap", time.Hour) }); err != trine.ErrSuspended {
		t.Error(err)
	}
	if err := run(plain, func(context.Context) (any, error) { return func() {}, nil }); !errors.As(err, new(*trine.JobError)) {
		t.Error(err)
	}
	if err := run(trine.Task[int, any]{Timeout: -1}, nil); !errors.Is(err, trine.ErrInvalidArgument) {
		t.Error(err)
	}
}

func TestTheClockOfANodeSkipsASleepAndTheNodeEndsWithItsTest(t *testing.T) {
	t.Parallel()
	var url string
	t.Run("node", func(t *testing.T) {
		node := trinetest.Start(t)
		url = node.URL
		task := trine.Task[int, int]{Name: "remind", Keep: 30 * 24 * time.Hour}
		worker := trine.NewWorker(node.Client, trine.WorkerConfig{})
		task.Handle(worker, func(ctx context.Context, job *trine.Job[int]) (int, error) {
			return job.Args, trine.Sleep(ctx, "a week", 7*24*time.Hour)
		})
		node.Work(worker)
		sent, err := task.Send(t.Context(), node.Client, 7, nil)
		if err != nil {
			t.Fatal(err)
		}
		node.Await(sent, trine.StateDelayed)
		node.Advance(7 * 24 * time.Hour)
		if result := node.Await(sent, trine.StateDone).Result; string(result) != "7" {
			t.Fatal(result)
		}
	})
	if response, err := http.Get(url + "/healthz"); err == nil {
		response.Body.Close()
		t.Fatal("the node still answers")
	}
}
