package trine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

type (
	attemptKey struct{}
	stepKey    struct{}
)

// A step is as a node shows it.
type step struct {
	Name, Kind, State, Reason string
	Value                     data
	LeftMs                    int64 `json:"left_ms"`
}

// steps has what one attempt knows of its job's steps. Several may run at once.
type steps struct {
	// interrupt ends the context of the handler.
	interrupt context.CancelCauseFunc

	load   sync.Once
	stored struct {
		Key   string
		Steps []step
	}
	loadErr error

	mutex   sync.Mutex
	used    map[[2]string]bool
	running int
	ended   sync.WaitGroup
	// wake is set once a step waits, and fatal once a retry cannot help. Neither depends on what the handler returns.
	wake     time.Time
	fatal    error
	isClosed bool
}

// Step runs a function of a job, and stores its result with the job. Later attempts get that result, and skip the
// function. The context must be the handler's, or descend from it. A step that fails stores nothing.
//
// The function runs again if the worker dies before the result is stored, so give other systems [IdempotencyKey].
func Step[T any](ctx context.Context, name string, fn func(context.Context) (T, error)) (T, error) {
	return doStep[T](ctx, "run", name, func(key string) (fields, error) {
		result, err := fn(context.WithValue(ctx, stepKey{}, key+":"+name))
		if err != nil {
			return nil, err
		}
		text, err := marshal(&result)
		if err != nil {
			return nil, Reject(err)
		}
		return fields{"result": data(text)}, nil
	})
}

// IdempotencyKey returns a text that names the running [Step] of one job, in every attempt. It is empty outside a step.
func IdempotencyKey(ctx context.Context) string {
	key, _ := ctx.Value(stepKey{}).(string)
	return key
}

// Sleep is a step that lets time pass, without a worker. Until the time is over, it returns [ErrSuspended].
func Sleep(ctx context.Context, name string, d time.Duration) error {
	_, err := doStep[any](ctx, "sleep", name, func(string) (fields, error) { return fields{"sleep_ms": ms(max(d, 0))}, nil })
	return err
}

// Wait is a step that returns the value of [Client.Signal], or [ErrNoSignal] after a timeout that is not 0.
// Until then, it returns [ErrSuspended].
func Wait[T any](ctx context.Context, name string, timeout time.Duration) (T, error) {
	if timeout < 0 {
		timeout = time.Millisecond
	}
	return doStep[T](ctx, "wait", name, func(string) (fields, error) {
		return fields{"wait": fields{}.with(fields{"timeout_ms": ms(timeout)})}, nil
	})
}

// Call is a step that sends the task once, and returns its result, or a [JobError] if that job is dead or gone.
// Until then, it returns [ErrSuspended]. The job is the caller's own, so [Task.Unique] does not apply.
func (t Task[A, R]) Call(ctx context.Context, name string, args A, opts *SendOpts) (R, error) {
	return doStep[R](ctx, "call", name, func(string) (fields, error) {
		o := orZero(opts)
		if o.Unique != "" || o.Replace || o.DedupID != "" || o.If != nil {
			return nil, invalid("call %q has a job of its own: leave out Unique, Replace, DedupID and If", name)
		}
		message, err := t.message(args, o)
		if err != nil {
			return nil, err
		}
		return fields{"call": message.with(fields{"queue": t.queue()})}, nil
	})
}

// doStep returns the stored outcome of a step. Only if there is none, it asks for the fields of the request.
func doStep[T any](ctx context.Context, kind, name string, describe func(key string) (fields, error)) (none T, err error) {
	a, _ := ctx.Value(attemptKey{}).(*attempt)
	if a == nil || IdempotencyKey(ctx) != "" {
		return none, invalid("step %q needs the context of a handler, and may not be inside another step", name)
	}
	if name == "" || len(name) > 128 || cut(name, 128) != name {
		return none, invalid("the name of a step is %.200q; give 1 to 128 bytes of UTF-8", name)
	}
	if err := a.steps.begin(kind, name); err != nil {
		return none, err
	}
	defer a.steps.finish()
	s, err := a.step(ctx, kind, name, describe)
	switch {
	case err != nil:
		return none, err
	case s.State == "waiting":
		a.steps.suspend(fromMs(s.LeftMs))
		return none, ErrSuspended
	case s.State == "timed_out":
		return none, ErrNoSignal
	case s.State == "failed":
		return none, &JobError{Status{State: StateDead, Reason: s.Reason}}
	}
	return decode[T](s.Value, fmt.Sprintf("the value of step %q", name))
}

func (a *attempt) step(ctx context.Context, kind, name string, describe func(key string) (fields, error)) (s step, err error) {
	// What has run is stored even if the caller's context has ended, for as long as the job is this worker's.
	ask := func(route string, request fields, answer any) error {
		storing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(a.lease.ctx, cancel)()
		return a.in.client.do(storing, call{route: route, request: request, patient: true}, answer)
	}
	all := &a.steps
	all.load.Do(func() { all.loadErr = ask("queue/steps", a.job.delivery(), &all.stored) })
	if all.loadErr != nil {
		return s, all.loadErr
	}
	for _, s := range all.stored.Steps {
		if s.Kind == kind && s.Name == name && (s.State == "done" || s.State == "timed_out") {
			return s, nil
		}
	}
	if a.lease.check(); ctx.Err() != nil {
		return s, context.Cause(ctx)
	}
	request, err := describe(all.stored.Key)
	if err != nil {
		return s, err
	}
	err = ask("queue/step", request.with(a.job.delivery()).with(fields{"name": name}), &s)
	if errors.Is(err, ErrTooLarge) {
		all.mutex.Lock()
		defer all.mutex.Unlock()
		all.fatal = Reject(err)
	}
	return s, err
}

func (s *steps) begin(kind, name string) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch {
	case s.fatal != nil:
		return s.fatal
	case !s.wake.IsZero():
		return ErrSuspended
	case s.isClosed:
		return invalid("step %q begins after its handler has returned", name)
	case s.used[[2]string{kind, name}]:
		return invalid("step %q is used twice in one attempt; give each step a name of its own", name)
	case s.used == nil:
		s.used = map[[2]string]bool{}
	}
	s.used[[2]string{kind, name}] = true
	s.running++
	s.ended.Add(1)
	return nil
}

// finish ends the context of a suspended handler after its last step, in case the handler ignores the error.
func (s *steps) finish() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.running--; s.running == 0 && !s.wake.IsZero() {
		s.interrupt(ErrSuspended)
	}
	s.ended.Done()
}

func (s *steps) suspend(left time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if wake := time.Now().Add(left); s.wake.IsZero() || wake.Before(s.wake) {
		s.wake = wake
	}
}

// close waits for the steps that the handler has left running.
func (s *steps) close() {
	s.mutex.Lock()
	s.isClosed = true
	s.mutex.Unlock()
	s.ended.Wait()
}

// verdict returns the error that ends the attempt, if the steps decide that.
func (s *steps) verdict() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.fatal == nil && !s.wake.IsZero() {
		return Snooze(time.Until(s.wake))
	}
	return s.fatal
}
