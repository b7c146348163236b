package trine

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

type (
	olderArgs struct{ User int }
	newerArgs struct {
		User   int
		DryRun bool `json:"dry_run"`
	}
)

func returnUser(_ context.Context, job *Job[olderArgs]) (int, error) { return job.Args.User, nil }

// awaitDecline waits until the state of a job shows a reason.
func (b *bench) awaitDecline(job Ref, reason string) {
	b.Helper()
	b.until("the job is declined for "+reason, func() bool {
		status := must(b.Status(b.ctx, job))
		b.equal(status.State == StateDead, false)
		return strings.Contains(status.Summary, reason)
	})
}

func TestAJobThatAnOlderWorkerDeclinesKeepsItsOnlyAttempt(t *testing.T) {
	b := setUp(t)
	var begun atomic.Int64
	older := NewWorker(b.Client, WorkerConfig{Middleware: func(ctx context.Context, _ *JobInfo, next func(context.Context) error) error {
		begun.Add(1)
		return next(ctx)
	}})
	Task[olderArgs, int]{Name: "task", Queue: b.name}.Handle(older, returnUser)
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- older.Run(ctx) }()

	newer := NewWorker(b.Client, WorkerConfig{})
	var jobs []Sent
	for name, reason := range map[string]string{"added": "unknown task 'added'", "task": "unknown field 'dry_run'"} {
		task := Task[newerArgs, int]{Name: name, Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
		task.Handle(newer, func(_ context.Context, job *Job[newerArgs]) (int, error) { return job.Attempt, nil })
		sent := must(task.Send(b.ctx, b.Client, newerArgs{}, nil))
		b.awaitDecline(sent, reason)
		jobs = append(jobs, sent)
	}
	stop()
	b.ok(next(b, ended))
	b.equal(begun.Load(), int64(0))
	b.start(newer)
	for _, sent := range jobs {
		b.equal(string(b.reach(sent, StateDone).Result), "1")
	}
}

func TestATaskMayIgnoreUnknownFields(t *testing.T) {
	b := setUp(t)
	task := serve(b, Task[olderArgs, int]{IgnoreUnknownFields: true}, WorkerConfig{}, returnUser)
	sent := must(Task[newerArgs, int]{Name: "task", Queue: b.name}.Send(b.ctx, b.Client, newerArgs{User: 7}, nil))
	b.equal(must(task.Result(b.ctx, b.Client, sent)), 7)

	body := must(decode[envelope]([]byte(`{"args": [7], "kwargs": {"dry_run": true}}`), ""))
	b.equal(must(unpack[int](body, ignoreUnknownFields)), 7)
}

func TestAnOlderNodeGetsAFailureInPlaceOfADecline(t *testing.T) {
	b := setUp(t)
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/decline" {
			answerAsOldNode(w)
			return
		}
		node.ServeHTTP(w, r)
	})
	serve(b, Task[olderArgs, int]{}, WorkerConfig{}, returnUser)
	sent := must(Task[int, int]{Name: "added", Queue: b.name, MaxAttempts: 1}.Send(b.ctx, b.Client, 0, nil))
	b.has(b.reach(sent, StateDead).Reason, "unknown task 'added'")
}

// warnings counts the lines of a log that mention a decline.
type warnings struct{ atomic.Int64 }

func (w *warnings) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "declined") {
		w.Add(1)
	}
	return len(line), nil
}

func TestAFloodOfDeclinesIsLoggedOnlyNowAndThen(t *testing.T) {
	b := setUp(t)
	var logged warnings
	b.config.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	began := time.Now()
	jobs := must(Task[int, int]{Name: "added", Queue: b.name}.SendMany(b.ctx, b.Client, make([]int, 50), nil))
	serve(b, Task[olderArgs, int]{}, WorkerConfig{}, returnUser)
	for _, sent := range jobs {
		b.awaitDecline(sent, "unknown task")
	}
	b.until("a decline is logged", func() bool { return logged.Load() > 0 })
	b.equal(logged.Load() <= 1+int64(time.Since(began)/declineWarningTime), true)
}

// sendSuspect sends a job, and lets one of its two attempts time out.
func (b *bench) sendSuspect(queue string) Sent {
	task := Task[int, int]{Name: "task", Queue: queue, MaxAttempts: 2, Keep: time.Hour}
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.ok(b.Do(b.ctx, "queue/receive", fields{"queue": queue, "consumer": "crashed", "visibility_ms": 100, "wait_ms": 5000}, nil))
	b.reach(sent, StateWaiting)
	return sent
}

func TestSuspectsOfTwoQueuesRunOneAfterTheOther(t *testing.T) {
	b := setUp(t)
	jobs := map[string]Sent{b.name + "a": b.sendSuspect(b.name + "a"), b.name + "b": b.sendSuspect(b.name + "b")}
	began, gate := make(chan string, 2), make(chan struct{})
	// Two workers of a process crash together too.
	process := newSuspects()
	ready := make(chan struct{})
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		<-ready
		node.ServeHTTP(w, r)
	})
	for queue := range jobs {
		worker := NewWorker(client, WorkerConfig{})
		worker.suspects = process
		Task[int, int]{Name: "task", Queue: queue, Keep: time.Hour}.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) {
			began <- job.Queue
			<-gate
			return job.Attempt, nil
		})
		b.start(worker)
	}
	b.until("both workers run", process.hasSeveralQueues)
	close(ready)

	first := next(b, began)
	for queue, sent := range jobs {
		if queue != first {
			b.awaitDecline(sent, "waiting for another job that may have crashed a worker")
		}
	}
	b.equal(len(began), 0)
	close(gate)
	for _, sent := range jobs {
		b.equal(string(b.reach(sent, StateDone).Result), "2")
	}
}

func TestSuspectsOfTwoPartitionsRunOneAfterTheOther(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 2})
	var jobs []JobRef
	for partition := range 2 {
		sent := b.sendSuspect(fmt.Sprint(b.name, "#", partition))
		jobs = append(jobs, JobRef{Queue: b.name, ID: sent.ID, Partition: &partition})
	}
	began, gate := make(chan int, 2), make(chan struct{})
	worker := NewWorker(b.Client, WorkerConfig{})
	worker.suspects = newSuspects()
	Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) {
		began <- *job.Partition
		<-gate
		return job.Attempt, nil
	})
	b.start(worker)
	other := jobs[1-next(b, began)]
	b.until("the other job is declined", func() bool {
		b.equal(len(began), 0)
		return strings.Contains(must(b.Status(b.ctx, other)).Summary, "may have crashed a worker")
	})
	close(gate)
	for _, job := range jobs {
		b.equal(string(b.reach(job, StateDone).Result), "2")
	}
}

func TestOnlyASuspectKeepsATimedOutJobOfAnotherQueueWaiting(t *testing.T) {
	b := setUp(t)
	of := func(queue string) *attempt { return &attempt{job: &JobInfo{JobRef: JobRef{Queue: queue}}} }
	for _, first := range []suspicion{timedOut, suspect} {
		for _, second := range []suspicion{timedOut, suspect} {
			process, held := newSuspects(), of("a")
			b.equal(process.hold(held, first), true)
			b.equal(process.hold(of("b"), second), first == timedOut && second == timedOut)
			process.release(held)
			b.equal(process.hold(of("b"), second), true)
		}
	}
}

func TestAWorkerAsksAboutSuspicionOnlyWithSeveralQueuesAndNeedsNoAnswer(t *testing.T) {
	b := setUp(t)
	for _, queues := range [][]string{{b.name + "a"}, {b.name + "b", b.name + "c"}} {
		var hasAsked atomic.Bool
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/queue/suspicion" {
				hasAsked.Store(true)
				_, _ = io.Copy(io.Discard, r.Body)
				answerAsOldNode(w)
				return
			}
			node.ServeHTTP(w, r)
		})
		sent, config := b.sendSuspect(queues[0]), WorkerConfig{Queues: map[string]int{}}
		for _, queue := range queues {
			config.Queues[queue] = 0
		}
		worker := NewWorker(client, config)
		worker.suspects = newSuspects()
		Task[int, int]{Name: "task"}.Handle(worker, func(context.Context, *Job[int]) (int, error) { return 0, nil })
		b.start(worker)
		b.reach(sent, StateDone)
		b.equal(hasAsked.Load(), len(queues) > 1)
	}
}
