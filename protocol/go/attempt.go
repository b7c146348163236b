package trine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
	"strconv"
	"strings"
	"time"
)

const (
	// attemptsDefault is what the node makes of empty defaults.
	attemptsDefault = 10
	// textBytesMax keeps the report of a failure below the size of a request. The node cuts the texts further.
	textBytesMax = 64 << 10
)

// An attempt is one delivery in a worker: it runs the handler, and reports the outcome.
type attempt struct {
	delivery
	in      *intake
	job     *JobInfo
	handler handler
	lease   *lease
	steps   steps
	// interrupt ends the context of the handler.
	interrupt context.CancelCauseFunc
	// stuck is set if the handler is left behind, and tells of its end.
	stuck <-chan outcome
}

// An outcome is what a handler has returned.
type outcome struct {
	result any
	err    error
}

// work owns a place, and one count of busy.
func (in *intake) work(d delivery, asked instant) {
	job := &JobInfo{JobRef: JobRef{Queue: in.queue, ID: d.ID}, Attempt: d.Attempt, Token: d.Token, Headers: d.Headers}
	job.client, job.receipt = in.client, d.Receipt
	if _, number, ok := strings.Cut(d.Receipt, "#"); ok {
		partition, _ := strconv.Atoi(number)
		job.Partition = &partition
	}
	a := &attempt{delivery: d, in: in, job: job}
	extension := job.delivery().with(fields{"visibility_ms": d.VisibilityMs})
	a.lease = in.client.hold(in.reporting, asked, fromMs(d.VisibilityMs), "queue/extend", extension)
	ended := a.run()
	keep := max(a.handler.keep, fromMs(d.KeepMs))
	if ended.err == nil && keep == 0 {
		in.done <- a
		return
	}
	in.running.Add(-1)
	if ended.err == nil {
		ended.err = a.store(ended.result, keep)
	}
	if ended.err != nil {
		a.fail(ended.err)
	}
	a.end()
	if a.stuck != nil {
		in.outlast(a.stuck)
	}
	in.release(1)
}

// end follows the report. Until then the job is extended, so a report that a silent node holds up is not too late.
func (a *attempt) end() {
	a.lease.end(nil)
	a.in.busy.Done()
}

func (a *attempt) run() outcome {
	var body envelope
	if err := json.Unmarshal(a.Body, &body); err != nil || body.Task == "" {
		return outcome{err: Reject(errors.New("no task: the body is not a JSON object with task, args and kwargs"))}
	}
	a.job.Task, a.handler = body.Task, a.in.handlers[body.Task]
	switch {
	case a.MaxAttempts == 0 && a.Attempt > cmp.Or(a.handler.maxAttempts, attemptsDefault):
		return outcome{err: Reject(errors.New("WorkerLost: the worker of the last attempt has never reported"))}
	case a.in.taking.Err() != nil:
		return outcome{err: Snooze(0)}
	case a.lease.check() != nil:
		return outcome{err: a.lease.check()}
	case a.handler.run == nil:
		// A newer worker may know the task.
		return outcome{err: fmt.Errorf("no task %.200q in this worker", body.Task)}
	}
	ctx, interrupt := context.WithCancelCause(WithTrace(a.lease.ctx, a.Headers))
	defer interrupt(nil)
	a.interrupt = interrupt
	defer context.AfterFunc(a.in.working, func() { interrupt(ErrStopping) })()
	if limit := a.handler.timeout; limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w: over %v", ErrTimeout, limit))
		defer cancel()
	}
	return a.judge(ctx, a.await(leased{ctx, a.lease}, body))
}

// await runs the handler in a goroutine of its own, which nothing can end. A handler that ignores its context is left
// behind, or its job would be extended for ever. The report makes its receipt void, which fences its writes.
func (a *attempt) await(ctx context.Context, body envelope) outcome {
	returned := make(chan outcome, 1)
	go func() {
		ended := outcome{err: errGoexit}
		defer func() { returned <- ended }()
		var result any
		handle := func(ctx context.Context) (err error) {
			result, err = a.handler.run(ctx, a.job, body)
			return err
		}
		root := &branch{attempt: a, isRoot: true}
		err := a.surround(ctx, func(ctx context.Context) error { return root.follow(ctx, handle) })
		ended = outcome{result, err}
	}()
	select {
	case ended := <-returned:
		return ended
	case <-ctx.Done():
	}
	select {
	case ended := <-returned:
		return ended
	case <-time.After(stopTime):
		a.log("trine: the handler goes on although its context has ended", context.Cause(ctx))
		a.stuck = returned
		return outcome{err: fmt.Errorf("%w, and the handler has not returned", context.Cause(ctx))}
	}
}

func (a *attempt) surround(ctx context.Context, next func(context.Context) error) (err error) {
	defer catch(&err)
	if a.in.config.Middleware == nil {
		return next(ctx)
	}
	return a.in.config.Middleware(ctx, a.job, next)
}

// judge lets the steps and the end of the context override what the handler has returned. A handler that returns no
// error after that end has perhaps only given up.
func (a *attempt) judge(ctx context.Context, ended outcome) outcome {
	cause := context.Cause(ctx)
	switch verdict := a.steps.decide(nil); {
	case verdict != nil:
		ended.err = verdict
	case cause == nil || errors.As(ended.err, new(rejection)) || errors.As(ended.err, new(snooze)):
	case errors.Is(cause, ErrStopping):
		ended.err = Snooze(0)
	case ended.err == nil:
		ended.err = cause
	case !errors.Is(ended.err, cause):
		ended.err = fmt.Errorf("%w: %w", cause, ended.err)
	}
	return ended
}

// store acknowledges the job with its result. It rejects a result that no retry could store.
func (a *attempt) store(result any, keep time.Duration) (err error) {
	defer catch(&err)
	text, err := marshal(result)
	if err == nil {
		err = a.report("queue/ack", fields{"result": fields{"value": data(text), "keep_ms": ms(keep)}})
	}
	if err != nil {
		return Reject(fmt.Errorf("the result cannot be stored: %w", err))
	}
	return nil
}

func (a *attempt) fail(err error) {
	var delay snooze
	if errors.As(err, &delay) {
		if err = a.report("queue/snooze", fields{"delay_ms": ms(time.Duration(delay))}); err == nil {
			return
		}
	}
	a.log("trine: a job has failed", err)
	// Some libraries print the stack of an error with %+v. Unlike Error, fmt survives a nil pointer.
	reason, traceback := fmt.Sprint(err), fmt.Sprintf("%+v", err)
	if p := new(panicked); errors.As(err, &p) {
		traceback += "\n\n" + p.stack
	} else if a.handler.place != "" {
		traceback += "\n\nin the handler " + a.handler.place
	}
	nack := fields{
		"reason": cut(reason, textBytesMax), "traceback": cut(traceback, textBytesMax), "reject": errors.As(err, new(rejection)),
		"defaults": fields{}.with(fields{"max_deliveries": a.handler.maxAttempts, "back_off": a.handler.backOff.fields()}),
	}
	if a.report("queue/nack", nack) != nil {
		// The node refuses a setting of the task. Without any, the job still comes to an end, with its reason.
		_ = a.report("queue/nack", nack.with(fields{"defaults": fields{}}))
	}
}

// report repeats a request about the delivery through any outage. It returns an error only if the node refuses the
// content. A void receipt means that an earlier try has worked, or that the job is somebody else's.
func (a *attempt) report(route string, request fields) error {
	request.with(a.job.delivery())
	err := a.in.client.do(a.in.reporting, call{route: route, request: request, patient: true, patience: a.lease.renewal.patience}, nil)
	if err == nil || errors.Is(err, ErrStaleReceipt) || errors.Is(err, ErrNotInFlight) {
		return nil
	}
	a.log("trine: cannot report on a job", err)
	if errors.Is(err, ErrInvalidArgument) || errors.Is(err, ErrTooLarge) || errors.Is(err, ErrForbidden) {
		return err
	}
	return nil
}

func (a *attempt) log(message string, err error) {
	values := []any{"queue", a.job.Queue, "job", a.ID, "task", cut(a.job.Task, 200), "attempt", a.Attempt, "error", err}
	if p := new(panicked); errors.As(err, &p) {
		values = append(values, "stack", p.stack)
	}
	a.in.client.config.Logger.Warn(message, values...)
}

var errGoexit = errors.New("the handler has called runtime.Goexit")

type panicked struct {
	value any
	stack string
}

func (p *panicked) Error() string { return fmt.Sprintf("panic: %v", p.value) }

// catch turns a panic into an error. Defer it.
func catch(err *error) {
	if value := recover(); value != nil {
		*err = &panicked{value, string(debug.Stack())}
	}
}

// cut returns the start of a text as valid UTF-8.
func cut(text string, bytesMax int) string {
	return strings.ToValidUTF8(text[:min(len(text), bytesMax)], "\uFFFD")
}
