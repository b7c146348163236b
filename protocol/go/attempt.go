package trine

// This file runs one delivery of a job: it finds the handler, checks that the job may start, runs the handler under a
// context that ends when the worker must let go, and settles on the error to report. intake.go brings the deliveries,
// and report.go tells the cluster.
//
// The lease is the delivery's visibility timeout, which the worker keeps extending. A suspect is a job that may have
// crashed a worker, and a round is the time in which the process has any: see suspects.go.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

// attemptsDefault is the limit that a node applies if neither a job, nor its queue, nor its task has one.
const attemptsDefault = 10

// An attempt is one delivery in a worker: it runs the handler, and reports the outcome.
type attempt struct {
	delivery
	in      *intake
	job     *JobInfo
	handler handler
	lease   *lease
	steps   steps
	// root is the handler's own flow.
	root   branch
	events eventBuffer
	// lines is nil unless the task reports its log.
	lines *attemptLog
	// progressSaves numbers the calls of SaveProgress.
	progressSaves atomic.Int64
	// hasLoadedProgress makes bookmarks of those calls.
	hasLoadedProgress atomic.Bool
	// hasWaitedForCall is set once a call has got its outcome without ending the run.
	hasWaitedForCall atomic.Bool
	// ctx is the context of the handler, which interrupt ends.
	ctx       context.Context
	interrupt context.CancelCauseFunc
	// abandoned is set if the attempt has ended without its handler. It gets the outcome if the handler ever returns.
	abandoned <-chan outcome
	// timedOut is set if the job's previous delivery has timed out.
	timedOut *timedOutJob
	// heldBackBy is the round of suspects that has kept this last attempt from starting.
	heldBackBy *round
	// result is set if the job has succeeded, and has a result to store.
	result *wire.JobResult
}

// An outcome is what a handler has returned.
type outcome struct {
	result any
	err    error
}

// work runs one job and reports on it. The caller has taken a slot for the job, and has added it to in.busy. Both are
// given back once the job is reported. asked is the time from which its lease counts.
func (in *intake) work(d delivery, asked instant) {
	growStack()
	a := in.newAttempt(d, asked)
	ended := a.run()
	if a.timedOut != nil {
		in.suspects.beginReport(a)
	}
	err := ended.err
	if err == nil && a.resultHome() != homeNone {
		err = a.setResult(ended.result)
	}
	a.keepSteps(err)
	if err == nil && a.fitsBatch() {
		// The batch takes over the slot and the count of busy.
		in.succeeded <- a
		return
	}

	in.running.Add(-1)
	a.sendLog()
	if err == nil {
		a.ack()
	} else {
		a.fail(err)
	}
	a.end()
	if a.abandoned != nil {
		in.awaitAbandoned(a.abandoned)
	}
	if a.heldBackBy != nil {
		// A free slot would fetch and decline one job after another, and a crash would kill those in flight.
		in.suspects.restSlot(in.taking, a.heldBackBy)
	}
	in.releaseSlots(1)
}

// keepSteps keeps the steps that this run has read, if its error lets the job come back. It has to precede the report,
// after which the next run may begin at once.
func (a *attempt) keepSteps(err error) {
	if err != nil && !isRejection(err) {
		a.in.stepCache.keep(a.steps.resumed.Load())
	}
}

// fitsBatch tells whether a batch may acknowledge this job, which has succeeded.
func (a *attempt) fitsBatch() bool {
	if a.result == nil {
		return true
	}
	isSmall := len(a.result.Value) <= batchResultBytesMax/min(a.in.concurrency(), batchMax)
	// The result of a called job has a route of its own.
	return isSmall && a.resultHome() != homeCall && a.in.unstored.Load() == 0
}

// growStack gives a new goroutine the 8 KiB of stack that decoding JSON needs. Growing is cheap while the stack is
// nearly empty. Deep inside the decoder, it takes a fifth of the time of a short job.
//
//go:noinline
func growStack() {
	var frame [4 << 10]byte
	runtime.KeepAlive(&frame)
}

// newAttempt starts to renew the lease of a delivery.
func (in *intake) newAttempt(d delivery, asked instant) *attempt {
	job := &JobInfo{
		JobRef:  JobRef{Queue: in.queue, ID: d.ID, Partition: partitionOf(d.Receipt)},
		Attempt: d.Attempt,
		Token:   d.Token,
		Headers: d.Headers,
		client:  in.client,
		receipt: d.Receipt,
	}
	extend := wire.QueueExtend{QueueReceipt: job.delivery(), VisibilityMs: d.VisibilityMs}
	lease := in.client.keepLease(in.reporting, asked, fromMs(d.VisibilityMs), extend)
	a := &attempt{delivery: d, in: in, job: job, lease: lease}
	job.attempt, a.root.attempt, a.events.attempt = a, a, a
	return a
}

// ownAttempts is the limit of the job without the attempts that belong to its steps.
func (a *attempt) ownAttempts() int { return a.job.MaxAttempts - a.Excused }

// partitionOf returns the number after the # of a receipt, or nil for a queue without partitions.
func partitionOf(receipt string) *int {
	_, number, found := strings.Cut(receipt, "#")
	if !found {
		return nil
	}
	partition, _ := strconv.Atoi(number)
	return &partition
}

// end follows the report. Until then the job is extended, so a report that a silent node holds up is not too late.
func (a *attempt) end() {
	a.lease.end(nil)
	if a.job.beganAsLastAttempt() {
		a.in.suspects.endReport(a)
	}
	a.in.busy.Done()
}

// run finds the handler and runs it, unless the job cannot start.
func (a *attempt) run() outcome {
	var body envelope
	if err := json.Unmarshal(a.Body.bytes, &body); err != nil || body.Task == "" {
		return outcome{err: Reject(errors.New("no task: the body is not a JSON object with task, args and kwargs"))}
	}
	a.job.Task = body.Task
	a.handler = a.in.handlers[body.Task]
	limitOfTask := cmp.Or(a.handler.maxAttempts, attemptsDefault) + a.Excused
	a.job.MaxAttempts = cmp.Or(a.MaxAttempts, limitOfTask)
	if err := a.checkStart(); err != nil {
		return outcome{err: err}
	}
	a.in.announcer.add(a)
	defer a.in.announcer.remove(a)

	// The handler's context ends with the lease, with the grace period, at the timeout, or by a step.
	ctx, interrupt := context.WithCancelCause(WithTrace(a.lease.ctx, a.Headers))
	defer interrupt(nil)
	a.interrupt = interrupt
	stopWatchingGrace := context.AfterFunc(a.in.working, func() { interrupt(ErrStopping) })
	defer stopWatchingGrace()
	var began time.Time
	if limit := a.handler.timeout; limit > 0 {
		began = a.in.elections.beginAttempt(a.in.reporting)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w: its timeout is %v", ErrTimeout, limit))
		defer cancel()
	}

	if a.handler.reportsLog {
		a.lines = &attemptLog{}
		ctx = context.WithValue(ctx, logKey{}, a.lines)
	}

	a.ctx = ctx
	ended := a.awaitHandler(leaseContext{ctx, a.lease}, body)
	ended.err = a.finishEvents(a.finalError(ctx, ended.err))
	if isTimeout := errors.Is(ended.err, ErrTimeout) && !isRejection(ended.err); isTimeout {
		if a.hasWaitedForCall.Load() {
			// The code after that call has had only a part of the timeout. The next run replays the call, and has it all.
			ended.err = Snooze(0)
		} else if a.hasMetOutage() || (a.handler.timeout > 0 && a.in.elections.wasGroupAway(a.in.reporting, began)) {
			// The handler may have spent its time waiting for the cluster, or for one of its groups.
			ended.err = outageError{ended.err}
		}
	}
	return ended
}

// checkStart returns the error to report if the handler must not run.
func (a *attempt) checkStart() error {
	if a.handler.bind == nil {
		name := truncate(a.job.Task, nameShownBytesMax)
		return declined(fmt.Sprintf("unknown task '%s': start a worker that handles it, or send it to another queue", name))
	}
	// Unless the job or its queue has a limit, the node learns the task's limit only from the report of a failure.
	// A job that kills its worker never gets such a report, so the limit is applied here.
	nodeHasLimit := a.MaxAttempts != 0
	if !nodeHasLimit && a.Attempt > a.job.MaxAttempts {
		return Reject(errors.New("WorkerLost: the worker of the last attempt has never reported"))
	}
	if err := a.checkPermissions(); err != nil {
		return err
	}
	if err := a.isolate(); err != nil {
		return err
	}
	if a.in.taking.Err() != nil {
		// The worker stops. A snooze gives the job back without using an attempt.
		return Snooze(0)
	}
	return a.lease.check()
}

// checkPermissions declines a job whose result could not be stored.
func (a *attempt) checkPermissions() error {
	if a.resultHome() != homeCache {
		// A worker that has started during an outage may not have had its first check.
		a.in.permissions.require(permissionToTake(a.job.Queue))
		return nil
	}
	need := permissionToStore(a.job.Queue, a.job.Partition)
	a.in.permissions.require(need)
	if a.in.permissions.isMissing(need) {
		return declined(fmt.Sprintf("the worker may not store the result: it needs %q", need))
	}
	return nil
}

// awaitHandler runs the handler in a goroutine of its own, which nothing can end. A handler that ignores its context is
// abandoned, or its job would be extended for ever. The report makes its receipt void, which fences its writes.
func (a *attempt) awaitHandler(ctx context.Context, body envelope) outcome {
	returned := make(chan outcome, 1)
	go func() {
		growStack()
		// runtime.Goexit skips the assignment below, but runs the deferred send.
		ended := outcome{err: errGoexit}
		defer func() { returned <- ended }()
		ended = a.callHandler(ctx, body)
	}()
	select {
	case ended := <-returned:
		return ended
	case <-ctx.Done():
	}
	select {
	case ended := <-returned:
		return ended
	case <-a.in.client.clock.after(stopTime):
		a.log("trine: the handler goes on although its context has ended", context.Cause(ctx))
		a.abandoned = returned
		return outcome{err: fmt.Errorf("%w, and the handler has not returned", context.Cause(ctx))}
	}
}

// callHandler runs the handler as the root branch, inside the middleware.
func (a *attempt) callHandler(ctx context.Context, body envelope) outcome {
	run, bindErr := a.bind(body)
	switch bindErr.(type) {
	case unknownField:
		return a.declineArguments(bindErr, "set IgnoreUnknownFields")
	case extraArgument:
		return a.declineArguments(bindErr, "cancel the job")
	}
	// The middleware passes on only an error, so the result goes around it.
	var result any
	handle := func(ctx context.Context) (err error) {
		// Wrong arguments are a failure, which the middleware sees like any other.
		if bindErr != nil {
			return bindErr
		}
		result, err = run(ctx, a.job)
		return err
	}
	err := a.withMiddleware(ctx, func(ctx context.Context) error {
		err := a.root.run(ctx, handle)
		// The handler has only got ErrSuspended, but to the middleware this is a failed attempt like any other.
		if retries := haltsOf(a.root.halts, haltRetry); len(retries) > 0 {
			return retries[0].err
		}
		return err
	})
	return outcome{result: result, err: err}
}

func (a *attempt) declineArguments(unknown error, alternative string) outcome {
	reason := fmt.Sprintf("%v in a job of task '%s': start a worker whose task has it, or %s", unknown, a.job.Task, alternative)
	return outcome{err: declined(reason)}
}

// bind decodes the arguments, whose own UnmarshalJSON may panic.
func (a *attempt) bind(body envelope) (_ boundHandler, err error) {
	defer catch(&err)
	return a.handler.bind(body)
}

func (a *attempt) withMiddleware(ctx context.Context, next func(context.Context) error) (err error) {
	defer catch(&err)
	if a.in.config.Middleware == nil {
		return next(ctx)
	}
	return a.in.config.Middleware(ctx, a.job, next)
}

// finalError lets the steps and the end of the context override the error that the handler has returned.
func (a *attempt) finalError(ctx context.Context, returned error) error {
	cause := context.Cause(ctx)
	verdict := a.steps.currentVerdict()
	if cause == nil {
		returned = a.snoozeIfOutage(returned)
	}
	switch {
	case errors.Is(verdict, ErrStopping):
		return Snooze(0)
	case verdict != nil:
		return verdict
	case cause != nil:
		return errorAfterInterruption(cause, returned)
	case isSnooze(returned):
		refusal := a.steps.prepareSnooze(ctx, a.steps.returnedIDs())
		return cmp.Or(refusal, returned)
	}
	final := a.steps.rejectIfFinal(returned)
	if endsJob := final == nil || isRejection(final); endsJob {
		return cmp.Or(a.steps.checkEnd(), final)
	}
	return final
}

// errorAfterInterruption returns what to report for a handler whose context has ended with this cause.
func errorAfterInterruption(cause, returned error) error {
	switch {
	case isRejection(returned) || isSnooze(returned):
		// The handler has said what is to become of the job.
		return returned
	case errors.Is(cause, ErrStopping):
		return Snooze(0)
	case returned == nil:
		// A handler that returns no error after the end of its context has perhaps only given up.
		return cause
	case errors.Is(returned, cause):
		return returned
	default:
		return fmt.Errorf("%w: %w", cause, returned)
	}
}

func isRejection(err error) bool { return errors.As(err, new(rejection)) }

func isSnooze(err error) bool { return errors.As(err, new(snooze)) }

var errGoexit = errors.New("the handler has called runtime.Goexit")

type panicked struct {
	value any
	stack string
}

func (p *panicked) Error() string { return fmt.Sprintf("panic: %v", p.value) }

// catch turns a panic into an error. Defer it.
func catch(err *error) {
	if value := recover(); value != nil {
		*err = &panicked{value: value, stack: string(debug.Stack())}
	}
}
