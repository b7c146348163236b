package trine

// This file has the public functions for durable steps. Each describes what its step does, and leaves it to doStep in
// step_run.go to do that or to replay the stored outcome.

import (
	"context"
	"math"
	"time"

	"trine.example/trine/internal/wire"
)

const stepNameBytesMax = 128

// stepKey is the key under which the context of a step has its runningStep.
type stepKey struct{}

// A runningStep is the step whose function runs, with its idempotency key.
type runningStep struct{ name, key string }

// StepOpts has the options of [StepWith].
type StepOpts struct {
	// MaxAttempts is how often the function is tried before the handler gets its error. By default as often as the job.
	MaxAttempts int
}

// Step runs a function of a job, and stores its result with the job. Later attempts get that result, and skip the
// function. All steps need the context and the goroutine of the handler, or those of a branch of [All] or [First].
//
// If the function fails or panics, Step returns [ErrSuspended] while it has attempts left. Its last error is stored, and
// returned from then on. Examine that with [errors.Is] and [errors.As], because a later run gets a copy.
//
// A result may have 1 MiB of JSON, and a job 10,000 steps with 64 MiB in all.
//
// The function runs again if the worker dies before the result is stored, so give other systems [IdempotencyKey].
//
// Middleware and the log get each error of the function, and [Reject] makes an error the last one.
//
// The copy of an error keeps its text, within 4 KiB. [errors.Is] compares its type and message, and [errors.As] with a
// concrete type restores exported fields of up to 400 bytes. These do not work on the copy: ==, type assertions and
// switches, your own Is methods, errors.As with an interface, and unexported fields.
//
// Suppose that `err == ErrDeclined` begins a refund, and the worker restarts. The replay would skip the refund, so the
// job becomes dead instead: change the test to errors.Is, and redrive it. For this check, the worker stores which step
// comes directly after each of a job's first 50 failures, as trine:after:.... A deploy may put another step there only
// if the handler has matched the error with errors.Is.
func Step[T any](ctx context.Context, name string, fn func(context.Context) (T, error)) (T, error) {
	return StepWith(ctx, name, nil, fn)
}

// StepWith is [Step] with options.
func StepWith[T any](ctx context.Context, name string, opts *StepOpts, fn func(context.Context) (T, error)) (value T, err error) {
	maxAttempts := orZero(opts).MaxAttempts
	if maxAttempts < 0 || int64(maxAttempts) > math.MaxUint32 {
		return value, invalid("MaxAttempts of step %.200q is %d; give 0 for as many as its job has, or up to 2^32 - 1", name, maxAttempts)
	}
	run := func(ctx context.Context) (_ []byte, err error) {
		defer catch(&err)
		result, err := fn(ctx)
		if err != nil {
			return nil, err
		}
		text, err := encodeResult(result)
		if err != nil {
			return nil, notStored{err}
		}
		return text, nil
	}
	return doStep[T](ctx, stepID{"run", name}, action{run: run, maxAttempts: maxAttempts})
}

// encodeResult refuses a result that cannot be read back, which would fail every later attempt.
func encodeResult[T any](result T) (text []byte, err error) {
	defer catch(&err)
	if text, err = encode(&result); err == nil {
		_, err = decode[T](text, "its JSON")
	}
	return text, err
}

// IdempotencyKey returns a text that names the running [Step] of one job, in every attempt. It is empty outside a step.
func IdempotencyKey(ctx context.Context) string {
	running, _ := ctx.Value(stepKey{}).(runningStep)
	return running.key
}

// Sleep is a step that lets time pass, without a worker. Until the time is over, it returns [ErrSuspended].
func Sleep(ctx context.Context, name string, d time.Duration) error {
	_, err := doStep[any](ctx, stepID{"sleep", name}, action{request: wire.QueueStep{SleepMs: present(ms(max(d, 0)))}})
	return err
}

// Wait is a step that returns the value of [Client.Signal], or [ErrNoSignal] after a timeout that is not 0.
// Until then, it returns [ErrSuspended]. A value that does not fit T is an error that the handler may handle.
func Wait[T any](ctx context.Context, name string, timeout time.Duration) (T, error) {
	if timeout < 0 {
		// The time is over already, and 0 would mean no limit.
		timeout = time.Millisecond
	}
	wait := &wire.WaitStep{TimeoutMs: ms(timeout)}
	return doStep[T](ctx, stepID{"wait", name}, action{request: wire.QueueStep{Wait: wait}})
}

// Call is a step that sends the task once, and returns its result, or a [JobError] if that job is dead or gone.
// Outside [All] and [First], it may wait for up to a second. If the job takes longer, it returns [ErrSuspended].
// The job is the caller's own, so [Task.Unique] does not apply.
//
// The job is a child of its caller. It has the caller's trace, and its tenant and priority unless opts names others.
// If the caller is cancelled or removed, the child is cancelled too, unless it has [SendOpts.Detached].
func (t Task[A, R]) Call(ctx context.Context, name string, args A, opts *SendOpts) (R, error) {
	var zero R
	o := orZero(opts)
	if err := o.checkForChild("call", name); err != nil {
		return zero, err
	}
	message, err := t.message(args, o)
	if err != nil {
		return zero, err
	}
	called := &wire.CallStep{Queue: t.queue(), Message: message, Detached: o.Detached, HasPriority: o.namesPriority()}
	return doStep[R](ctx, stepID{"call", name}, action{request: wire.QueueStep{Call: called}})
}
