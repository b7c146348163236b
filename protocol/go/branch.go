package trine

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"time"
)

type branchKey struct{}

// A branch is one flow of a handler: the handler's own, or a function of All. Only its goroutine may take steps.
// Nothing tells when another goroutine has taken its steps, so a wait could put the job off for ever without them.
// So such a step ends the attempt, or makes the job dead if the job is put off already.
type branch struct {
	attempt *attempt
	// goroutine is the id of the goroutine that runs the branch.
	goroutine string
	// isRoot is set for the handler's own flow.
	isRoot bool
	// interrupt ends the context of the branch.
	interrupt context.CancelCauseFunc
	isInStep  bool
	// wake is when the wait of the branch ends. It is zero unless the branch waits.
	wake time.Time
}

func (b *branch) isWaiting() bool { return !b.wake.IsZero() }

// run calls a function as this branch in the calling goroutine, and turns its panic into an error.
func (b *branch) run(ctx context.Context, fn func(context.Context) error) (err error) {
	defer catch(&err)
	ctx = context.WithValue(ctx, branchKey{}, b)
	ctx, b.interrupt = context.WithCancelCause(ctx)
	defer b.interrupt(nil)
	b.goroutine = goroutineID()
	return fn(leaseContext{ctx, b.attempt.lease})
}

// goroutineID returns the id of the calling goroutine. Go tells it only in the first line of a stack, such as
// "goroutine 18 [running]:".
func goroutineID() string {
	var buffer [32]byte
	length := runtime.Stack(buffer[:], false)
	afterPrefix := strings.TrimPrefix(string(buffer[:length]), "goroutine ")
	id, _, _ := strings.Cut(afterPrefix, " ")
	return id
}

// currentBranch returns the caller's branch, if that may go on. what names the caller in errors.
func currentBranch(ctx context.Context, what string) (*branch, error) {
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b == nil {
		return nil, invalid("%s needs the context that a worker gives to a handler; in a test, use trinetest.Run", what)
	}
	if b.goroutine != goroutineID() {
		err := invalid("%s needs the goroutine of its handler; run steps side by side with trine.All", what)
		b.attempt.refuseForeignStep(what, err)
		return nil, err
	}
	if b.isInStep {
		return nil, invalid("%s is inside a step, which a later attempt would skip; put one after the other", what)
	}
	if b.isWaiting() {
		return nil, ErrSuspended
	}
	return b, b.attempt.steps.currentVerdict()
}

// refuseForeignStep fails the attempt for a step that comes from the wrong goroutine.
func (a *attempt) refuseForeignStep(what string, err error) {
	verdict := a.steps.decide(err)
	if verdict == err {
		return
	}
	// An earlier verdict holds, and may have put the job off. Only the cluster can end the job then.
	request := a.job.delivery().with(fields{"name": truncate(what, stepNameBytesMax)})
	late := call{route: "queue/late-step", request: request, retryForever: true}
	_ = a.in.client.do(a.in.reporting, late, nil)
}

// suspend makes the branch wait. It ends the context too, in case the function ignores the error. Only the root puts
// the job off: All collects the waits of the other branches.
func (b *branch) suspend(until time.Time) error {
	if b.isRoot {
		if err := b.attempt.steps.checkWait(); err != nil {
			return b.failAttempt(err)
		}
		_ = b.attempt.steps.decide(Snooze(time.Until(until)))
		b.attempt.interrupt(ErrSuspended)
	}
	b.wake = until
	b.interrupt(ErrSuspended)
	return ErrSuspended
}

// failAttempt ends the attempt whatever the handler returns, and returns the error.
func (b *branch) failAttempt(err error) error {
	_ = b.attempt.steps.decide(err)
	b.attempt.interrupt(err)
	return err
}

// All runs functions with steps side by side, each with a context of its own, until each has returned. It returns their
// errors. Without any, it returns [ErrSuspended] if a function waits, and the job resumes when one of the waits ends.
func All(ctx context.Context, functions ...func(context.Context) error) error {
	outer, err := currentBranch(ctx, "All")
	if err != nil {
		return err
	}
	branches := make([]branch, len(functions))
	errs := make([]error, len(functions))
	var running sync.WaitGroup
	for i, fn := range functions {
		branches[i].attempt = outer.attempt
		// This error stays if the function ends its goroutine and never returns.
		errs[i] = errGoexit
		running.Add(1)
		go func() {
			defer running.Done()
			errs[i] = branches[i].run(ctx, fn)
		}()
	}
	running.Wait()

	var earliestWake time.Time
	for i, b := range branches {
		if !b.isWaiting() {
			continue
		}
		// Whatever a branch returns after its suspension is no failure.
		errs[i] = nil
		if earliestWake.IsZero() || b.wake.Before(earliestWake) {
			earliestWake = b.wake
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if earliestWake.IsZero() {
		return nil
	}
	return outer.suspend(earliestWake)
}
