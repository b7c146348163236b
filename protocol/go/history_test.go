package trine

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

func isAnnouncement(r *http.Request) bool { return r.URL.Path == "/v1/job/announce-worker" }

func (b *bench) listedWorkers() []wire.JobAnnounceWorker {
	var answer struct{ Workers []wire.JobAnnounceWorker }
	b.ok(b.Do(b.ctx, "job/workers", fields{"queue": b.name}, &answer))
	return answer.Workers
}

func TestTheVersionIsThatOfTheWorkspace(t *testing.T) {
	setUp(t).has(string(must(os.ReadFile("../../Cargo.toml"))), fmt.Sprintf("\nversion = %q\n", version))
}

func TestAWorkerIsListedWithItsOldestJobsUntilItStops(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 3})
	last := make(chan fields, 1)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		request := peek(r)
		node.ServeHTTP(w, r)
		if request["stopped"] == true {
			last <- request
		}
	})
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	task, worker := Task[int, int]{Name: "task", Queue: b.name}, NewWorker(client, WorkerConfig{Concurrency: 120})
	started := make(chan bool, 120)
	task.Handle(worker, func(context.Context, *Job[int]) (int, error) {
		started <- true
		<-ctx.Done()
		return 0, nil
	})
	go worker.Run(ctx)
	oldest := must(task.Send(b.ctx, b.Client, 0, nil))
	next(b, started)
	must(task.SendMany(b.ctx, b.Client, make([]int, 110), nil))

	var listed []wire.JobAnnounceWorker
	b.until("the jobs are listed", func() bool {
		listed = b.listedWorkers()
		return len(listed) == 1 && len(listed[0].Running) == announcedItemsMax
	})
	own, job := listed[0], listed[0].Running[0]
	b.equal([]any{own.Name, own.Version, own.Queues, own.Concurrency}, []any{consumerName(), "go " + version, []string{b.name}, int64(120)})
	b.equal([]any{job.Queue, job.ID, job.Task}, []any{fmt.Sprintf("%s#%d", b.name, *oldest.Partition), oldest.ID, "task"})
	stop()
	b.equal(next(b, last)["running"], nil)
	b.until("the worker has left", func() bool { return len(b.listedWorkers()) == 0 })
}

func TestAnAnnouncementPassesAFailingNodeAndLeavesTheClientWhereItIs(t *testing.T) {
	b := setUp(t)
	failing := b.standIn(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { w.WriteHeader(http.StatusBadGateway) })
	client := b.connect(Config{URLs: []string{failing, nodeURL}})
	defer startAnnouncer(client, map[string]int{b.name: 1}, func(string) bool { return false }).leave()
	b.until("the worker is listed", func() bool { return len(b.listedWorkers()) == 1 })
	b.equal(client.current.Load().url, failing)
	b.equal(client.isUnsure.Load() || client.nodes[0].mayBeDown.Load() || client.nodes[1].heard.Load() != nil, false)
}

func TestAWorkerDoesNotWaitForAnAnswerToItsAnnouncements(t *testing.T) {
	b := setUp(t)
	silent := b.standIn(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if isAnnouncement(r) {
			<-b.ctx.Done()
			return
		}
		node.ServeHTTP(w, r)
	})
	// So many silent nodes hold up one announcement for longer than the test's patience.
	urls := slices.Repeat([]string{silent}, int(2*patience/announceTime))
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	task, worker := Task[int, int]{Name: "task", Queue: b.name}, NewWorker(b.connect(Config{URLs: urls}), WorkerConfig{Concurrency: 1})
	task.Handle(worker, func(context.Context, *Job[int]) (int, error) {
		stop()
		return 0, nil
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.ok(worker.Run(ctx))
	b.reach(sent, StateGone)
}

func TestTheHistoryHasTheWorkerAndTheTracebackOfEachFailure(t *testing.T) {
	b := setUp(t)
	var runs atomic.Int64
	task := serve(b, Task[int, any]{BackOff: BackOff{First: time.Millisecond}}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (any, error) {
		if runs.Add(1) == 1 {
			return nil, errors.New("down")
		}
		_, err := Step(ctx, "charge", func(context.Context) (int, error) {
			if runs.Load() == 2 {
				panic("declined")
			}
			return 1, nil
		})
		return func() {}, err
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	var shown struct {
		Job struct {
			Attempts []struct{ Worker, Traceback string }
		}
	}
	b.until("the last attempt has its traceback", func() bool {
		b.ok(b.Do(b.ctx, "job/show", fields{"queue": b.name, "id": sent.ID}, &shown))
		return len(shown.Job.Attempts) == 3 && shown.Job.Attempts[2].Traceback != ""
	})
	for i, text := range []string{"down", "panic: declined", "the result cannot be stored"} {
		attempt := shown.Job.Attempts[i]
		b.equal(attempt.Worker, consumerName())
		b.has(attempt.Traceback, text)
		b.has(attempt.Traceback, "history_test.go")
	}
}

func TestSendsAndStepsHaveSpansButReplaysHaveNone(t *testing.T) {
	b := setUp(t)
	type spanKey struct{}
	sends, steps := make(chan string, 10), make(chan string, 10)
	b.config.StartSpan = func(ctx context.Context, span Span) (context.Context, func(error)) {
		ended := steps
		if span.Step == "" {
			ended = sends
		}
		return context.WithValue(ctx, spanKey{}, span.Name), func(err error) { ended <- fmt.Sprint(span.Name, ": ", err) }
	}
	const parent = "00-0af7651916cd43dd8448eb211c80319c-0000000000000001-01"
	b.config.InjectTrace = func(ctx context.Context, headers map[string]string) {
		if ctx.Value(spanKey{}) == "send task" {
			headers["traceparent"] = parent
		}
	}
	var hasFailed atomic.Bool
	task := serve(b, Task[int, string]{BackOff: BackOff{First: time.Millisecond}}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (string, error) {
		_, _ = Step(ctx, "reserve", func(context.Context) (int, error) { return 1, nil })
		return Step(ctx, "charge", func(ctx context.Context) (string, error) {
			if !hasFailed.Swap(true) {
				return "", errors.New("declined")
			}
			return fmt.Sprint(ctx.Value(spanKey{}), " ", job.Headers["traceparent"]), nil
		})
	})
	b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), "step charge "+parent)
	for _, want := range []string{"step reserve: <nil>", "step charge: declined", "step charge: <nil>"} {
		b.equal(next(b, steps), want)
	}
	must(task.SendMany(b.ctx, b.Client, []int{1, 2}, &SendOpts{Unique: "later", Delay: time.Hour}))
	refusal := errorOf(task.Publish(b.ctx, b.Topic(b.name+"missing"), "paid", 0, nil))
	b.is(refusal, ErrNoSuchQueue)
	for _, want := range []error{nil, nil, refusal} {
		b.equal(next(b, sends), fmt.Sprint("send task: ", want))
	}
}
