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
	attempt   *attempt
	goroutine string
	isRoot    bool
	interrupt context.CancelCauseFunc
	isInStep  bool
	// wake is set once the branch waits.
	wake time.Time
}

// follow runs a function as a branch in this goroutine, and turns its panic into an error.
func (b *branch) follow(ctx context.Context, fn func(context.Context) error) (err error) {
	defer catch(&err)
	ctx, b.interrupt = context.WithCancelCause(context.WithValue(ctx, branchKey{}, b))
	defer b.interrupt(nil)
	b.goroutine = goroutine()
	return fn(leased{ctx, b.attempt.lease})
}

// goroutine returns the number of the calling goroutine, which Go tells only in the first line of a stack.
func goroutine() string {
	var head [32]byte
	number, _, _ := strings.Cut(strings.TrimPrefix(string(head[:runtime.Stack(head[:], false)]), "goroutine "), " ")
	return number
}

// enter returns the caller's branch, if that may go on.
func enter(ctx context.Context, what string) (*branch, error) {
	switch b, _ := ctx.Value(branchKey{}).(*branch); {
	case b == nil || b.goroutine != goroutine():
		err := invalid("%s needs the context and the goroutine of a handler; run steps side by side with trine.All", what)
		if b != nil && b.attempt.steps.decide(err) != err {
			late := call{route: "queue/late-step", request: b.attempt.job.delivery().with(fields{"name": cut(what, 128)}), patient: true}
			_ = b.attempt.in.client.do(b.attempt.in.reporting, late, nil)
		}
		return nil, err
	case b.isInStep:
		return nil, invalid("%s is inside a step, which a later attempt would skip; put one after the other", what)
	case !b.wake.IsZero():
		return nil, ErrSuspended
	default:
		return b, b.attempt.steps.decide(nil)
	}
}

// suspend ends the context too, in case the function ignores the error.
func (b *branch) suspend(until time.Time) error {
	if b.isRoot {
		if err := b.attempt.steps.mayWait(); err != nil {
			return b.decide(err)
		}
		_ = b.attempt.steps.decide(Snooze(time.Until(until)))
		b.attempt.interrupt(ErrSuspended)
	}
	b.wake = until
	b.interrupt(ErrSuspended)
	return ErrSuspended
}

func (b *branch) decide(verdict error) error {
	_ = b.attempt.steps.decide(verdict)
	b.attempt.interrupt(verdict)
	return verdict
}

// All runs functions with steps side by side, each with a context of its own, until each has returned. It returns their
// errors. Without any, it returns [ErrSuspended] if a function waits, and the job resumes when one of the waits ends.
func All(ctx context.Context, functions ...func(context.Context) error) error {
	outer, err := enter(ctx, "All")
	if err != nil {
		return err
	}
	branches, errs := make([]branch, len(functions)), make([]error, len(functions))
	var running sync.WaitGroup
	for i, fn := range functions {
		branches[i].attempt, errs[i] = outer.attempt, errGoexit
		running.Add(1)
		go func() {
			defer running.Done()
			errs[i] = branches[i].follow(ctx, fn)
		}()
	}
	running.Wait()
	var wake time.Time
	for i, b := range branches {
		if !b.wake.IsZero() {
			if errs[i] = nil; wake.IsZero() || b.wake.Before(wake) {
				wake = b.wake
			}
		}
	}
	if err := errors.Join(errs...); err != nil || wake.IsZero() {
		return err
	}
	return outer.suspend(wake)
}
