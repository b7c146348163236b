package trine

import (
	"context"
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

func TestAJobWhoseDeclineIsRefusedKeepsItsOnlyAttempt(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	declines := make(chan struct{}, 1000)
	client := b.refusing(func(w http.ResponseWriter) { declines <- struct{}{}; refuseForLevel(w) }, "queue/decline")
	b.start(workerOf(client, Task[int, int]{Name: "other", Queue: b.name}))
	next(b, declines)
	serve(b, task, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) { return job.Attempt, nil })
	b.equal(must(task.Result(b.ctx, b.Client, sent)), 1)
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
