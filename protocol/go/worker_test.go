package trine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func (b *bench) has(text, part string) {
	b.Helper()
	if !strings.Contains(text, part) {
		b.Fatalf("%q is not in %q", part, text)
	}
}

func TestEachFailureLeavesItsReason(t *testing.T) {
	b := setUp(t)
	fail := func(ctx context.Context, job *Job[string]) (any, error) {
		switch job.Args {
		case "panic":
			panic("no such customer")
		case "exit":
			runtime.Goexit()
		case "timeout":
			<-ctx.Done()
			return nil, ctx.Err()
		case "long":
			return nil, errors.New(strings.Repeat("\x00long", 1<<20))
		case "large":
			return strings.Repeat("x", 1<<20), nil
		}
		return math.NaN(), nil
	}
	// Only one of the tasks has a timeout, which on a slow machine would replace the other reasons.
	untimed := Task[string, any]{Name: "untimed", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
	timed := Task[string, any]{Name: "timed", Queue: b.name, MaxAttempts: 1, Keep: time.Hour, Timeout: time.Millisecond}
	worker := NewWorker(b.Client, WorkerConfig{})
	untimed.Handle(worker, fail)
	timed.Handle(worker, fail)
	b.start(worker)
	reasons := map[string]string{
		"panic": "panic: no such customer", "exit": "Goexit", "timeout": "timeout", "long": "long",
		"large": "cannot be stored", "nan": "cannot be stored",
	}
	for how, reason := range reasons {
		task := untimed
		if how == "timeout" {
			task = timed
		}
		var dead *JobError
		b.equal(errors.As(errorOf(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, how, nil)))), &dead), true)
		b.has(dead.Reason, reason)
		if how == "panic" {
			b.has(dead.Traceback, "goroutine ")
			b.has(dead.Traceback, "TestEachFailureLeavesItsReason")
		}
	}
}

func TestAResultBeyondAnyRequestRejectsItsJob(t *testing.T) {
	b := setUp(t)
	// A node hangs up on such a request, and a client that is still writing misses the answer.
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.ContentLength > 4<<20 {
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	task := serve(b, Task[int, string]{}, WorkerConfig{}, func(context.Context, *Job[int]) (string, error) {
		return strings.Repeat("x", 4<<20), nil
	})
	b.has(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead).Reason, "TooLarge")
}

func TestWrongArgumentsFailForARetry(t *testing.T) {
	b := setUp(t)
	serve(b, Task[int, int]{}, WorkerConfig{}, func(context.Context, *Job[int]) (int, error) { return 0, nil })
	task := Task[string, int]{Name: "task", Queue: b.name, MaxAttempts: 2, BackOff: BackOff{First: time.Hour}}
	sent := must(task.Send(b.ctx, b.Client, "text", nil))
	b.reach(sent, StateDelayed)
	b.ok(b.Do(b.ctx, "queue/run", sent.toWire(), nil))
	b.has(b.reach(sent, StateDead).Reason, "does not fit")
}

func TestAHandlerKnowsItsLastAttemptWhereverTheLimitIsSet(t *testing.T) {
	b := setUp(t)
	areLast := make(chan bool, 20)
	quick := BackOff{First: time.Millisecond}
	serve(b, Task[int, int]{MaxAttempts: 2}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
		areLast <- job.IsLastAttempt()
		return 0, errors.New("down")
	})
	attempts := func(opts SendOpts) (seen []bool) {
		b.reach(must(Task[int, int]{Name: "task", Queue: b.name, BackOff: quick}.Send(b.ctx, b.Client, 0, &opts)), StateDead)
		for len(areLast) > 0 {
			seen = append(seen, <-areLast)
		}
		return seen
	}
	b.equal(attempts(SendOpts{}), []bool{false, true})
	b.equal(attempts(SendOpts{MaxAttempts: 1}), []bool{true})
	b.declare(fields{"max_deliveries": 3})
	b.equal(attempts(SendOpts{}), []bool{false, false, true})
}

func TestTimezoneIsAnotherNameForZone(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name}
	b.is(task.Schedule(b.ctx, b.Client, b.name, 0, ScheduleOpts{Cron: "@daily", Zone: "UTC", Timezone: "Asia/Tokyo"}), ErrInvalidArgument)
	b.ok(task.Schedule(b.ctx, b.Client, b.name, 0, ScheduleOpts{Cron: "@daily", Timezone: "Asia/Tokyo"}))
	var shown any
	b.ok(b.Do(b.ctx, "schedule/show", fields{"schedule": b.name}, &shown))
	b.has(fmt.Sprint(shown), "Asia/Tokyo")
}

func TestAHandlerThatNeverReturnsIsFencedAndStopsAFullWorker(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Timeout: time.Millisecond}
	client, jobs := b.connect(Config{}), make(chan *Job[int], 1)
	clock := takeOver(&client.clock)
	worker := NewWorker(client, WorkerConfig{Concurrency: 1, Visibility: 12 * time.Hour})
	task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) {
		jobs <- job
		<-b.ctx.Done()
		return 0, nil
	})
	ended := b.start(worker)
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	job := next(b, jobs)
	b.advanceUntil(clock, stopTime, "the job is dead", func() bool { return must(b.Status(b.ctx, sent)).State == StateDead })
	b.has(must(b.Status(b.ctx, sent)).Reason, "has not returned")
	b.equal(hasOutcome(errorOf(b.Cache.Put(b.ctx, b.name, nil, &WriteOpts{If: job})), Refused), true)
	b.has(next(b, ended).Error(), "all slots")
}

func TestProgressOutlastsASnoozeThatUsesNoAttempt(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 4})
	task := serve(b, Task[int, int64]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (page int64, err error) {
		if err := job.LoadProgress(ctx, &page); err != nil || page != 0 {
			return page, err
		}
		return 0, errors.Join(job.SaveProgress(ctx, int64(math.MaxInt64)), Snooze(time.Hour))
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.equal(string(b.reach(sent, StateDelayed).Progress), "9223372036854775807")
	b.ok(b.Do(b.ctx, "queue/run", sent.toWire(), nil))
	b.equal(must(task.Result(b.ctx, b.Client, sent)), int64(math.MaxInt64))
}

func TestManyJobsRunOnceInBatchesAlthoughAnswersAreLost(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 3})
	var batches, exchanges, running, runs atomic.Int64
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		isLost := r.URL.Path == "/v1/queue/send-batch" && batches.Add(1) == 2
		if isLost {
			node.ServeHTTP(httptest.NewRecorder(), r)
		}
		if isLost || r.URL.Path == "/v1/queue/ack-and-receive" && exchanges.Add(1) == 2 {
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	task, args := Task[string, struct{}]{Name: "task", Queue: b.name}, make([]string, 600)
	for i := range args[:3] {
		args[i] = strings.Repeat("x", 550_000)
	}
	ids := map[string]bool{}
	for _, sent := range must(task.SendMany(b.ctx, client, args, nil)) {
		b.equal(sent.Duplicate, false)
		ids[fmt.Sprint(sent.ID, *sent.Partition)] = true
	}
	b.equal(len(ids), len(args))
	worker := NewWorker(client, WorkerConfig{Concurrency: 16})
	task.Handle(worker, func(context.Context, *Job[string]) (struct{}, error) {
		defer running.Add(-1)
		if runs.Add(1); running.Add(1) > 16 {
			t.Error("more jobs run than there are slots")
		}
		return struct{}{}, nil
	})
	b.start(worker)
	b.until("the queue is empty", func() bool {
		var shown map[string]any
		b.ok(b.Do(b.ctx, "queue/show", fields{"queue": b.name}, &shown))
		return fmt.Sprint(shown["ready"], shown["in_flight"], shown["delayed"]) == "000"
	})
	b.equal(runs.Load(), int64(len(args)))
	b.equal(exchanges.Load() > 2, true)
}

func TestAGuardedSendWorksWithPartitions(t *testing.T) {
	b := setUp(t)
	// After a change of their number, partitions refuse more.
	b.declare(fields{"partitions": 2})
	b.declare(fields{"partitions": 8})
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	lock := must(b.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	for _, sent := range must(task.SendMany(b.ctx, b.Client, make([]int, 10), &SendOpts{If: lock})) {
		b.equal(must(b.Status(b.ctx, sent)).State, StateWaiting)
	}
	b.ok(lock.Release(b.ctx))
	b.is(errorOf(task.Send(b.ctx, b.Client, 0, &SendOpts{If: lock})), ErrLockNotHeld)
}

func TestAJobInAnyPartitionGuardsASendToItsQueue(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 8})
	child := Task[bool, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
	task := serve(b, child, WorkerConfig{}, func(ctx context.Context, job *Job[bool]) (int, error) {
		if !job.Args {
			return 7, nil
		}
		sent, err := child.Send(ctx, b.Client, false, &SendOpts{If: job})
		if err != nil {
			return 0, err
		}
		return child.Result(ctx, b.Client, sent)
	})
	for _, sent := range must(task.SendMany(b.ctx, b.Client, slices.Repeat([]bool{true}, 40), nil)) {
		result, err := task.Result(b.ctx, b.Client, sent)
		b.ok(err)
		b.equal(result, 7)
	}
}

func TestAUniqueJobRunsAgainAfterOneThatHasBegun(t *testing.T) {
	b := setUp(t)
	began, gate := make(chan int, 2), make(chan struct{})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
		began <- job.Args
		<-gate
		return 0, nil
	})
	must(task.Send(b.ctx, b.Client, 1, &SendOpts{Unique: "page"}))
	b.equal(next(b, began), 1)
	must(task.Send(b.ctx, b.Client, 2, &SendOpts{Unique: "page", Again: true}))
	close(gate)
	b.equal(next(b, began), 2)
}

func TestAScheduleSendsItsTask(t *testing.T) {
	b := setUp(t)
	fired := make(chan int, 1000)
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
		fired <- job.Args
		return 0, nil
	})
	b.ok(task.Schedule(b.ctx, b.Client, b.name, 7, ScheduleOpts{
		Every: time.Second, Start: time.Now(), End: time.Now().Add(time.Hour), Jitter: 100 * time.Millisecond,
	}))
	b.equal(next(b, fired), 7)
	b.ok(task.Unschedule(b.ctx, b.Client, b.name))
	b.is(b.Do(b.ctx, "schedule/show", fields{"schedule": b.name}, nil), Code("NoSuchSchedule"))
	b.ok(task.Unschedule(b.ctx, b.Client, b.name))
}

func TestTheHooksCarryATraceIntoACall(t *testing.T) {
	b := setUp(t)
	type spanKey struct{}
	parent := func(span any) string { return fmt.Sprintf("00-0af7651916cd43dd8448eb211c80319c-%016x-01", span) }
	b.Client = b.connect(Config{InjectTrace: func(ctx context.Context, headers map[string]string) {
		if span := ctx.Value(spanKey{}); span != nil {
			headers["traceparent"] = parent(span)
		}
	}})
	config := WorkerConfig{Middleware: func(ctx context.Context, job *JobInfo, next func(context.Context) error) error {
		return next(context.WithValue(ctx, spanKey{}, 2))
	}}
	child := Task[bool, []string]{Name: "task", Queue: b.name}
	task := serve(b, child, config, func(ctx context.Context, job *Job[bool]) (parents []string, err error) {
		if job.Args {
			parents, err = child.Call(ctx, "child", false, nil)
		}
		return append(parents, job.Headers["traceparent"]), err
	})
	sent := must(task.Send(context.WithValue(b.ctx, spanKey{}, 1), b.Client, true, nil))
	b.equal(must(task.Result(b.ctx, b.Client, sent)), []string{parent(2), parent(1)})
}

func TestAScheduleMovesOnlyWithItsOwnTask(t *testing.T) {
	b := setUp(t)
	show := func(queue string) error {
		return b.Do(b.ctx, "schedule/show", fields{"schedule": b.name, "queue": b.name + queue}, nil)
	}
	for _, put := range [][2]string{{"mail", "a"}, {"report", "b"}, {"report", "c"}} {
		task := Task[int, int]{Name: put[0], Queue: b.name + put[1]}
		b.ok(task.Schedule(b.ctx, b.Client, b.name, 0, ScheduleOpts{Every: time.Hour}))
	}
	b.ok(Task[int, int]{Name: "report", Queue: b.name + "b"}.Unschedule(b.ctx, b.Client, b.name))
	b.ok(show("a"))
	b.is(show("b"), Code("NoSuchSchedule"))
	b.ok(show("c"))
}

func TestAScheduleOfAnotherProgramIsNeitherMovedNorReplaced(t *testing.T) {
	b := setUp(t)
	theirs := fields{"schedule": b.name, "queue": b.name + "theirs"}
	source := func() string {
		var shown struct{ Source string }
		b.ok(b.Do(b.ctx, "schedule/show", theirs, &shown))
		return shown.Source
	}
	schedule := func(task, queue string) error {
		return Task[int, int]{Name: task, Queue: b.name + queue}.Schedule(b.ctx, b.Client, b.name, 0, ScheduleOpts{Every: time.Hour})
	}
	b.ok(schedule("cleanup", "theirs"))
	// The same task, as a program with another name would have put it.
	another := strings.Replace(source(), "go:", "go:another/", 1)
	put := fields{"source": another, "every_ms": 3_600_000, "message": fields{"body": fields{"text": ""}}}
	maps.Copy(put, theirs)
	b.ok(b.Do(b.ctx, "schedule/put", put, nil))

	b.ok(schedule("cleanup", "ours"))
	b.is(schedule("report", "theirs"), Code("InvalidArgument"))
	b.equal(source(), another)
}
