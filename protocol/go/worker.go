package trine

// This file has the life of a worker: it collects handlers, starts an intake for each queue (intake.go), and drains
// when it stops.

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// stopTime is how long a worker waits for handlers whose context has ended, and then for the last reports.
const stopTime = 5 * time.Second

const (
	graceDefault = 20 * time.Second
	// drainDefault bounds the whole drain unless Grace is set. Many platforms send SIGKILL 30 s after SIGTERM.
	drainDefault = 28 * time.Second
)

// WorkerConfig has the settings of a [Worker]. All are optional.
type WorkerConfig struct {
	// Concurrency is the most jobs at a time of each queue, by default 100.
	Concurrency int
	// Queues has the only queues to work on, each with its concurrency or 0. The default is those of the handlers.
	Queues map[string]int
	// Grace is the time for running jobs to finish when the worker stops. The drain may take 10 s more.
	// By default it is 20 s, and the whole drain takes at most 28 s.
	Grace time.Duration
	// Visibility is how long a job outlasts a worker that has died. The default is that of the queue.
	Visibility time.Duration
	// Logs is the default of [Task.Logs].
	Logs LogSetting
	// Middleware surrounds each handler, for spans, metrics or logs. A panic reaches it as an error.
	Middleware func(ctx context.Context, job *JobInfo, next func(context.Context) error) error
}

// A Worker runs the jobs of its tasks. [Task.Handle] adds a task.
type Worker struct {
	client   *Client
	config   WorkerConfig
	handlers map[string]handler
	// handleErr is the error of the first wrong call of Handle, which Run reports.
	handleErr error
	suspects  *suspects
}

// A handler is a task without its types.
type handler struct {
	queue       string
	maxAttempts int
	backOff     BackOff
	timeout     time.Duration
	keep        time.Duration
	reportsLog  bool
	// location is the function's source location. It stands in for a stack trace, which most errors lack.
	location string
	// bind decodes the arguments of a job.
	bind func(envelope) (boundHandler, error)
}

// A boundHandler calls a task's function with the arguments of one job.
type boundHandler func(context.Context, *JobInfo) (any, error)

// NewWorker returns a worker without tasks.
func NewWorker(client *Client, config WorkerConfig) *Worker {
	return &Worker{client: client, config: config, handlers: map[string]handler{}, suspects: processSuspects}
}

// Handle makes a worker run the task with this function. Call it before [Worker.Run].
//
// An error or a panic fails the attempt; see also [Reject] and [Snooze]. The function has to return soon after its
// context ends, which [context.Cause] explains: [ErrLost], [ErrTimeout], [ErrStopping] or [ErrSuspended].
// The job is then not done, even without an error.
//
// Once the context has ended, the worker cannot tell whether the function finished or just gave up, so even work that
// was complete runs again. Only Reject and Snooze still take effect.
//
// A handler's context has the values of the one that you gave to Run. It does not have that one's deadline, because
// running jobs outlast it during the drain.
//
// Go cannot kill a goroutine. If a handler is still running 5 seconds after its context was cancelled, the worker
// abandons it. The attempt ends, and the cluster refuses any write that has this job as its If condition. The abandoned
// handler still occupies its slot. Once such handlers fill all the slots of a queue, Run returns an error.
//
// If a job died of a panic, its status includes the stack trace. A panic in another goroutine crashes the whole
// process. A result that cannot be stored makes the job dead at once.
func (t Task[A, R]) Handle(w *Worker, fn func(context.Context, *Job[A]) (R, error)) {
	if w.handleErr == nil {
		w.handleErr = t.checkFor(w)
	}
	bind := func(body envelope) (boundHandler, error) {
		args, err := unpack[A](body, fieldRule(t.IgnoreUnknownFields))
		return func(ctx context.Context, job *JobInfo) (any, error) {
			result, err := fn(ctx, &Job[A]{JobInfo: job, Args: args})
			if _, hasNoResult := any(result).(struct{}); hasNoResult {
				return nil, err
			}
			// Through a pointer, encoding/json also finds a MarshalJSON that has a pointer receiver.
			return &result, err
		}, err
	}
	w.handlers[t.Name] = handler{
		queue:       t.queue(),
		maxAttempts: t.MaxAttempts,
		backOff:     t.BackOff,
		timeout:     t.Timeout,
		keep:        t.Keep,
		reportsLog:  cmp.Or(t.Logs, w.config.Logs) == LogsOn,
		location:    sourceLocation(fn),
		bind:        bind,
	}
}

// checkFor returns an error if the task cannot be added to the worker.
func (t Task[A, R]) checkFor(w *Worker) error {
	_, isTaken := w.handlers[t.Name]
	if isTaken || t.Name == "" {
		return invalid("task %q: each handler needs a Name of its own", t.Name)
	}
	return t.checkSettings()
}

// sourceLocation returns the name, file and line of a function, in the form of a stack trace.
func sourceLocation(fn any) string {
	// CallersFrames takes return addresses, and looks at the instruction before each.
	entry := reflect.ValueOf(fn).Pointer()
	frame, _ := runtime.CallersFrames([]uintptr{entry + 1}).Next()
	return fmt.Sprintf("%s\n\t%s:%d", frame.Function, frame.File, frame.Line)
}

// A workerRun is the state of one call of Run. Its three contexts end one after the other.
type workerRun struct {
	*Worker
	// taking ends when the worker stops. It takes no job after that.
	taking context.Context
	// working ends after the grace period, and interrupts the handlers.
	working context.Context
	// reporting ends when Run returns, and ends all requests and leases.
	reporting context.Context
	// stop ends taking. Run returns the cause, unless its own context has ended.
	stop context.CancelCauseFunc
	// busy counts the loops that take jobs, and the jobs that are not reported yet.
	busy sync.WaitGroup
	// idle closes when the worker has stopped and nothing is busy.
	idle chan struct{}
	// announcer keeps the worker and its running jobs in the list of workers.
	announcer   *announcer
	permissions *permissions
	elections   *elections
	// intakes has the intake of each queue. It does not change once they run.
	intakes   map[string]*intake
	stepCache stepCache
	logs      logReports
	// isLevelRefused is set by the first refusal that checkLevel gets.
	isLevelRefused atomic.Bool
}

// Run works until the context ends, and then drains: running jobs have the grace period to finish. After that their
// contexts end, and they go back to their queues without using an attempt.
//
// Run outlasts any outage. It returns an error if the cluster refuses the worker, if its permissions allow none of its
// tasks, if handlers that never return fill the slots of a queue, or if a job could not be reported in the drain.
func (w *Worker) Run(ctx context.Context) error {
	queues, err := w.queues()
	if err != nil {
		return err
	}
	run := &workerRun{Worker: w, idle: make(chan struct{}), elections: &elections{client: w.client}}
	run.taking, run.stop = context.WithCancelCause(ctx)
	run.permissions = newPermissions(run, queues)
	run.permissions.start()
	run.announcer = startAnnouncer(w.client, queues, run.permissions.forbidsTaking)
	defer run.announcer.leave()
	// Handlers and reports outlive ctx during the drain, but keep its values.
	var interruptHandlers, abandonReports context.CancelCauseFunc
	run.working, interruptHandlers = context.WithCancelCause(context.WithoutCancel(ctx))
	run.reporting, abandonReports = context.WithCancelCause(context.WithoutCancel(ctx))
	defer interruptHandlers(ErrStopping)
	defer abandonReports(ErrStopping)

	run.startIntakes(queues)
	<-run.taking.Done()
	var stopErr error
	if ctx.Err() == nil {
		// The worker has stopped by itself.
		stopErr = context.Cause(run.taking)
	}

	grace, drainMax := graceDefault, drainDefault
	if w.config.Grace != 0 {
		// After the grace period, handlers get stopTime to return, and their reports get it again.
		grace, drainMax = w.config.Grace, w.config.Grace+2*stopTime
	}
	stopGraceTimer := w.client.clock.afterFunc(grace, func() { interruptHandlers(ErrStopping) })
	defer stopGraceTimer()
	drainErr := run.awaitIdle(drainMax)
	return cmp.Or(stopErr, drainErr)
}

// awaitIdle waits until all jobs are reported, and fails if that takes longer than the limit.
func (r *workerRun) awaitIdle(limit time.Duration) error {
	go func() {
		r.busy.Wait()
		close(r.idle)
	}()
	drainEnd := r.client.clock.after(limit)
	select {
	case <-r.idle:
		r.logs.await(r.client.clock, drainEnd)
		return nil
	case <-drainEnd:
		return fmt.Errorf("%w, and leaves jobs that it could not report", ErrStopping)
	}
}

// queues checks the settings, and returns the concurrency of each queue.
func (w *Worker) queues() (map[string]int, error) {
	config := w.config
	isVisibilityTooShort := config.Visibility != 0 && config.Visibility < leaseMin
	if config.Concurrency < 0 || config.Grace < 0 || isVisibilityTooShort {
		return nil, invalid("Concurrency and Grace may not be negative, nor Visibility below %v; give 0 for the default", leaseMin)
	}
	if len(w.handlers) == 0 {
		return nil, invalid("the worker has no task: call Handle before Run")
	}
	defaultSlots := cmp.Or(config.Concurrency, 100)
	queues := map[string]int{}
	for queue, slots := range config.Queues {
		if slots < 0 {
			return nil, invalid("the concurrency of queue %q is %d; give a positive number, or 0 for the default", queue, slots)
		}
		queues[queue] = cmp.Or(slots, defaultSlots)
	}
	if len(queues) == 0 {
		for _, h := range w.handlers {
			queues[h.queue] = defaultSlots
		}
	}
	return queues, w.handleErr
}
