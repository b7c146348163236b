package trine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const logRoute = "queue/report-log"

// bare leaves out the time and the level, and hides passwords.
var bare = &slog.HandlerOptions{ReplaceAttr: func(_ []string, attr slog.Attr) slog.Attr {
	if attr.Key == slog.TimeKey || attr.Key == slog.LevelKey || attr.Key == "password" {
		return slog.Attr{}
	}
	return attr
}}

var jobLogger = slog.New(LogHandler(slog.NewTextHandler(io.Discard, nil), bare))

type loggedAttempt struct{ Log, Traceback string }

// awaitAttempts returns the attempts of a job once so many of them have a log.
func (b *bench) awaitAttempts(job Sent, logged int) []loggedAttempt {
	var shown struct {
		Job struct{ Attempts []loggedAttempt }
	}
	b.until("the attempts have their logs", func() bool {
		b.ok(b.Do(b.ctx, "job/show", fields{"queue": job.Queue, "id": job.ID}, &shown))
		count := 0
		for _, attempt := range shown.Job.Attempts {
			count += min(len(attempt.Log), 1)
		}
		return count >= logged
	})
	return shown.Job.Attempts
}

func TestEachAttemptReportsItsOwnLinesAndThoseOfItsGoroutines(t *testing.T) {
	b := setUp(t)
	const count = 5
	var started sync.WaitGroup
	started.Add(count)
	task := serve(b, Task[int, int]{Logs: LogsOn}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (int, error) {
		jobLogger.InfoContext(ctx, "begun", "n", job.Args)
		started.Done()
		started.Wait()
		jobLogger.Info("without a context")
		return Step(ctx, "spawn", func(ctx context.Context) (int, error) {
			logged := make(chan int)
			go func() {
				jobLogger.WarnContext(context.WithoutCancel(ctx), "spawned", "n", job.Args)
				close(logged)
			}()
			return <-logged, nil
		})
	})
	for n, sent := range must(task.SendMany(b.ctx, b.Client, []int{0, 1, 2, 3, 4}, nil)) {
		b.equal(b.awaitAttempts(sent, 1)[0].Log, fmt.Sprintf("msg=begun n=%d\nmsg=spawned n=%d\n", n, n))
	}
}

func TestEveryEndOfAnAttemptReportsItsLog(t *testing.T) {
	b := setUp(t)
	var runs atomic.Int64
	task := Task[int, int]{Logs: LogsOn, BackOff: BackOff{First: time.Millisecond}}
	// No worker takes the job of this task, so a call suspends its caller.
	idle := Task[int, int]{Name: "idle", Queue: b.name + "idle"}
	task = serve(b, task, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) {
		run := runs.Add(1)
		jobLogger.InfoContext(ctx, "run", "n", run)
		switch run {
		case 1:
			return 0, errors.New("down")
		case 2:
			panic("broken")
		case 3:
			return 0, Snooze(0)
		}
		if err := Sleep(ctx, "nap", time.Hour); err != nil {
			return 0, err
		}
		return 0, nil
	})
	attempts := b.awaitAttempts(must(task.Send(b.ctx, b.Client, 0, nil)), 4)
	for i, attempt := range attempts {
		b.equal(attempt.Log, fmt.Sprintf("msg=run n=%d\n", i+1))
	}
	b.has(attempts[0].Traceback, "down")

	worker := NewWorker(b.Client, WorkerConfig{Logs: LogsOn})
	slow := Task[int, int]{Name: "slow", Queue: b.name + "more", Timeout: time.Millisecond, MaxAttempts: 1}
	slow.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) {
		<-ctx.Done()
		jobLogger.InfoContext(ctx, "slow")
		return 0, ctx.Err()
	})
	caller := Task[int, int]{Name: "caller", Queue: slow.Queue}
	caller.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) {
		jobLogger.InfoContext(ctx, "caller")
		return idle.Call(ctx, "call", 0, nil)
	})
	b.start(worker)
	for _, task := range []Task[int, int]{slow, caller} {
		b.equal(b.awaitAttempts(must(task.Send(b.ctx, b.Client, 0, nil)), 1)[0].Log, "msg="+task.Name+"\n")
	}
}

func TestTheSettingOfATaskWinsAndAnEmptyLogIsNotSent(t *testing.T) {
	b := setUp(t)
	for ofWorker, want := range map[LogSetting][]string{0: {"on"}, LogsOn: {"on", "unset"}} {
		logs := make(chan string, 10)
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/"+logRoute {
				logs <- peek(r)["log"].(string)
			}
			node.ServeHTTP(w, r)
		})
		worker := NewWorker(client, WorkerConfig{Logs: ofWorker})
		worker.suspects = newSuspects()
		var jobs []Sent
		for name, setting := range map[string]LogSetting{"on": LogsOn, "off": LogsOff, "unset": 0, "silent": LogsOn} {
			task := Task[int, int]{Name: name, Queue: fmt.Sprint(b.name, ofWorker), Logs: setting}
			task.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) {
				if name != "silent" {
					jobLogger.InfoContext(ctx, name)
				}
				return 0, nil
			})
			jobs = append(jobs, must(task.Send(b.ctx, b.Client, 0, nil)))
		}
		ctx, stop := context.WithCancel(b.ctx)
		ended := make(chan error, 1)
		go func() { ended <- worker.Run(ctx) }()
		for _, job := range jobs {
			b.reach(job, StateGone)
		}
		stop()
		b.ok(next(b, ended))
		sent := map[string]bool{}
		b.equal(len(logs), len(want))
		for range want {
			sent[<-logs] = true
		}
		for _, name := range want {
			b.equal(sent["msg="+name+"\n"], true)
		}
	}
}

func TestARefusedLogCostsNeitherTheJobNorItsTraceback(t *testing.T) {
	b := setUp(t)
	for i, refuse := range []func(http.ResponseWriter){refuseForLevel, lackRoute} {
		client := b.refusing(refuse, logRoute)
		warnings := b.logOf(client)
		worker := NewWorker(client, WorkerConfig{Logs: LogsOn})
		task := Task[bool, int]{Name: "task", Queue: fmt.Sprint(b.name, i), MaxAttempts: 1, Keep: time.Hour}
		task.Handle(worker, func(ctx context.Context, job *Job[bool]) (int, error) {
			if jobLogger.InfoContext(ctx, "line"); job.Args {
				return 0, errors.New("down")
			}
			return 7, nil
		})
		b.start(worker)
		b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, false, nil)))), 7)
		failing := must(task.Send(b.ctx, b.Client, true, nil))
		b.until("the job has its traceback", func() bool { return strings.Contains(b.reach(failing, StateDead).Traceback, "down") })
		b.until("the worker has warned", func() bool { return strings.Count(warnings(), "the log of a job is refused") == 1 })
	}
}

func TestAnUnansweredLogHoldsUpNeitherJobsNorTheStop(t *testing.T) {
	b := setUp(t)
	client := b.refusing(func(http.ResponseWriter) { <-b.ctx.Done() }, logRoute)
	worker := NewWorker(client, WorkerConfig{Logs: LogsOn, Concurrency: 1})
	worker.suspects = newSuspects()
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	task := Task[int, int]{Name: "task", Queue: b.name}
	task.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
		if jobLogger.InfoContext(ctx, "line"); job.Args == 2 {
			stop()
		}
		return 0, nil
	})
	jobs := must(task.SendMany(b.ctx, b.Client, []int{0, 1, 2}, nil))
	b.ok(worker.Run(ctx))
	for _, job := range jobs {
		b.reach(job, StateGone)
	}
}

func TestALogWaitsForItsTurnUnlessTheClusterTakesNone(t *testing.T) {
	b := setUp(t)
	clock := stopClock(&b.clock)
	in := &intake{workerRun: &workerRun{Worker: NewWorker(b.Client, WorkerConfig{})}, logTurns: make(chan struct{}, 1)}
	b.equal(in.awaitLogTurn(), true)
	hasTurn := make(chan bool)
	go func() { hasTurn <- in.awaitLogTurn() }()
	b.awaitTimer(clock, "awaitLogTurn")
	clock.advance(logStallTime)
	b.equal(next(b, hasTurn), false)
	b.equal(in.awaitLogTurn(), false)

	in.areLogsStalled.Store(false)
	go func() { hasTurn <- in.awaitLogTurn() }()
	b.awaitTimer(clock, "awaitLogTurn")
	<-in.logTurns
	b.equal(next(b, hasTurn), true)
}

func TestALogIsCutAtTheFront(t *testing.T) {
	b := setUp(t)
	cut := func(lines ...string) string {
		var log attemptLog
		for _, line := range lines {
			must(log.Write([]byte(line)))
			b.equal(len(log.text) <= 4*logBytesMax, true)
		}
		text := log.close()
		must(log.Write([]byte("late\n")))
		b.equal(log.close(), "")
		return text
	}
	for _, length := range []int{64, 100} {
		var lines []string
		for i := range 1000 {
			lines = append(lines, fmt.Sprintf("%*d\n", length-1, i))
		}
		b.equal(cut(lines...), strings.Join(lines[1000-logBytesMax/length:], ""))
	}
	b.equal(cut(strings.Repeat("😀", 1<<20)+"\n", "end\n"), strings.Repeat("😀", (logBytesMax-5)/4)+"\nend\n")
}

func TestALogHandlerLeavesTheProgramsLogAsItIs(t *testing.T) {
	b := setUp(t)
	write := func(wrap func(slog.Handler) slog.Handler) (printed, copied string) {
		var output bytes.Buffer
		var log attemptLog
		ctx := context.WithValue(b.ctx, logKey{}, &log)
		logger := slog.New(wrap(slog.NewJSONHandler(&output, bare))).With("shop", 1).WithGroup("order")
		first, second := logger.With("id", 1), logger.With("id", 2)
		first.InfoContext(ctx, "paid", "password", "secret")
		second.DebugContext(ctx, "detail")
		second.Debug("outside")
		return output.String(), log.close()
	}
	plain, _ := write(func(next slog.Handler) slog.Handler { return next })
	verbose := &slog.HandlerOptions{ReplaceAttr: bare.ReplaceAttr, Level: slog.LevelDebug}
	const paid = "msg=paid shop=1 order.id=1\n"
	for _, each := range []struct {
		wrap func(slog.Handler) slog.Handler
		want string
	}{
		{func(next slog.Handler) slog.Handler { return LogHandler(next, bare) }, paid},
		{func(next slog.Handler) slog.Handler { return LogHandler(LogHandler(next, bare), bare) }, paid},
		{func(next slog.Handler) slog.Handler { return LogHandler(next, verbose) }, paid + "msg=detail shop=1 order.id=2\n"},
	} {
		printed, copied := write(each.wrap)
		b.equal([]string{printed, copied}, []string{plain, each.want})
	}
}

func TestALogHandlerRefusesTheHandlerThatWouldDeadlock(t *testing.T) {
	b := setUp(t)
	defer func() { b.has(fmt.Sprint(recover()), "cannot wrap the built-in handler") }()
	LogHandler(slog.Default().Handler(), nil)
}

func TestTheLoggerOfAJobNeedsNoSetUp(t *testing.T) {
	b := setUp(t)
	before := slog.Default()
	task := serve(b, Task[int, int]{Logs: LogsOn}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
		job.Logger().Debug("below the default level")
		job.Logger().Info("a line of a test", "n", 1)
		return 0, nil
	})
	log := b.awaitAttempts(must(task.Send(b.ctx, b.Client, 0, nil)), 1)[0].Log
	b.equal(regexp.MustCompile(`^time=\S+ `).ReplaceAllString(log, ""), "level=INFO msg=\"a line of a test\" n=1\n")
	b.equal(slog.Default() == before && new(JobInfo).Logger() == before, true)
}
