package trine

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"runtime"
	"sync"
	"time"
)

// stopTime is how long a worker waits for handlers whose context has ended, and then for the last reports.
const stopTime = 5 * time.Second

// WorkerConfig has the settings of a [Worker]. All are optional.
type WorkerConfig struct {
	// Concurrency is the most jobs at a time of each queue, by default 100.
	Concurrency int
	// Queues has the only queues to work on, each with its concurrency or 0. The default is those of the handlers.
	Queues map[string]int
	// Grace is the time for running jobs to finish when the worker stops, by default 30 s.
	Grace time.Duration
	// Visibility is how long a job outlasts a worker that has died. The default is that of the queue.
	Visibility time.Duration
	// Middleware surrounds each handler, for spans, metrics or logs. A panic reaches it as an error.
	Middleware func(ctx context.Context, job *JobInfo, next func(context.Context) error) error
}

// A Worker runs the jobs of its tasks. [Task.Handle] adds a task.
type Worker struct {
	client   *Client
	config   WorkerConfig
	handlers map[string]handler
	// mistake is the first wrong call of Handle, which Run reports.
	mistake error
}

// A handler is a task without its types.
type handler struct {
	queue         string
	maxAttempts   int
	backOff       BackOff
	timeout, keep time.Duration
	// place is where the function stands, since most errors have no stack.
	place string
	run   func(context.Context, *JobInfo, envelope) (any, error)
}

// NewWorker returns a worker without tasks.
func NewWorker(client *Client, config WorkerConfig) *Worker {
	return &Worker{client: client, config: config, handlers: map[string]handler{}}
}

// Handle makes a worker run the task with this function. Call it before [Worker.Run].
//
// An error or a panic fails the attempt; see also [Reject] and [Snooze]. The function has to return soon after its
// context ends, which [context.Cause] explains: [ErrLost], [ErrTimeout], [ErrStopping] or [ErrSuspended].
// The job is then not done, even without an error.
func (t Task[A, R]) Handle(w *Worker, fn func(context.Context, *Job[A]) (R, error)) {
	if _, taken := w.handlers[t.Name]; taken || t.Name == "" {
		w.mistake = cmp.Or(w.mistake, invalid("task %q: each handler needs a Name of its own", t.Name))
	}
	if b := t.BackOff; t.MaxAttempts < 0 || min(t.Timeout, t.Keep, b.First, b.Max) < 0 || b.Max != 0 && (b.First == 0 || b.First > b.Max) {
		w.mistake = cmp.Or(w.mistake, invalid("task %q: no setting may be negative, and BackOff.Max needs a First below it", t.Name))
	}
	run := func(ctx context.Context, job *JobInfo, body envelope) (any, error) {
		args, err := unpack[A](body)
		if err != nil {
			return nil, err
		}
		result, err := fn(ctx, &Job[A]{job, args})
		if _, isNone := any(result).(struct{}); isNone {
			return nil, err
		}
		return &result, err
	}
	frame, _ := runtime.CallersFrames([]uintptr{reflect.ValueOf(fn).Pointer() + 1}).Next()
	place := fmt.Sprintf("%s\n\t%s:%d", frame.Function, frame.File, frame.Line)
	w.handlers[t.Name] = handler{t.queue(), t.MaxAttempts, t.BackOff, t.Timeout, t.Keep, place, run}
}

// A shift is one call of Run. Its contexts end one after the other.
type shift struct {
	*Worker
	// taking ends when the worker stops, working after the grace period, and reporting when Run returns.
	taking, working, reporting context.Context
	stop                       context.CancelCauseFunc
	// busy counts the loops that take jobs, and the jobs that are not reported yet.
	busy sync.WaitGroup
	// idle closes when the worker has stopped and nothing is busy.
	idle chan struct{}
}

// Run works until the context ends, and then drains: running jobs have the grace period to finish. After that their
// contexts end, and they go back to their queues without using an attempt.
//
// Run outlasts any outage. It returns an error if the cluster refuses the worker, if handlers that never return fill
// the places of a queue, or if a job could not be reported in the drain.
func (w *Worker) Run(ctx context.Context) error {
	queues, err := w.queues()
	if err != nil {
		return err
	}
	s := &shift{Worker: w, idle: make(chan struct{})}
	var interrupt, abandon context.CancelCauseFunc
	s.taking, s.stop = context.WithCancelCause(ctx)
	s.working, interrupt = context.WithCancelCause(context.WithoutCancel(ctx))
	s.reporting, abandon = context.WithCancelCause(context.WithoutCancel(ctx))
	defer interrupt(ErrStopping)
	defer abandon(ErrStopping)
	for queue, places := range queues {
		s.open(queue, places)
	}
	<-s.taking.Done()
	if ctx.Err() == nil {
		err = context.Cause(s.taking)
	}
	grace := cmp.Or(w.config.Grace, 30*time.Second)
	defer time.AfterFunc(grace, func() { interrupt(ErrStopping) }).Stop()
	go func() {
		s.busy.Wait()
		close(s.idle)
	}()
	select {
	case <-s.idle:
		return err
	case <-time.After(grace + 2*stopTime):
		return cmp.Or(err, fmt.Errorf("%w, and leaves jobs that it could not report", ErrStopping))
	}
}

// queues checks the settings, and returns the concurrency of each queue.
func (w *Worker) queues() (map[string]int, error) {
	c := w.config
	if c.Concurrency < 0 || c.Grace < 0 || c.Visibility != 0 && c.Visibility < leaseMin {
		return nil, invalid("Concurrency and Grace may not be negative, nor Visibility below %v; give 0 for the default", leaseMin)
	} else if len(w.handlers) == 0 {
		return nil, invalid("the worker has no task: call Handle before Run")
	}
	queues, usual := map[string]int{}, cmp.Or(c.Concurrency, 100)
	for queue, places := range c.Queues {
		if places < 0 {
			return nil, invalid("the concurrency of queue %q is %d; give a positive number, or 0 for the default", queue, places)
		}
		queues[queue] = cmp.Or(places, usual)
	}
	if len(queues) == 0 {
		for _, h := range w.handlers {
			queues[h.queue] = usual
		}
	}
	return queues, w.mistake
}
