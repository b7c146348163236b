package trine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// fullTime is how long a job waits if the cluster has no room for its steps.
const fullTime = 5 * time.Second

type stepKey struct{}

// A step is as a node shows it.
type step struct {
	Name, Kind, State, Reason string
	Value                     data
	LeftMs                    int64 `json:"left_ms"`
}

// steps has what the branches of one attempt share.
type steps struct {
	load   sync.Once
	stored struct {
		Key   string
		Steps []step
	}
	loadErr error

	mutex sync.Mutex
	// used has the steps that have begun, by kind and name, and failed the functions that have failed, by name.
	used   map[[2]string]bool
	failed map[string]error
	// verdict ends the attempt, whatever the handler returns.
	verdict error
}

// Step runs a function of a job, and stores its result with the job. Later attempts get that result, and skip the
// function. A step that fails stores nothing. All steps need the context and the goroutine of the handler, or those of
// a branch of [All].
//
// The function runs again if the worker dies before the result is stored, so give other systems [IdempotencyKey].
func Step[T any](ctx context.Context, name string, fn func(context.Context) (T, error)) (T, error) {
	return doStep[T](ctx, "run", name, func(key string) (fields, error) {
		result, err := fn(context.WithValue(ctx, stepKey{}, key+":"+name))
		if cause := context.Cause(ctx); errors.Is(cause, ErrStopping) || errors.Is(cause, ErrTimeout) || errors.Is(cause, ErrLost) {
			// The function has perhaps only given up.
			err = cmp.Or(err, cause)
		}
		if err != nil {
			return nil, err
		}
		text, err := marshal(&result)
		if err == nil {
			_, err = decode[T](text, "its JSON")
		}
		if err != nil {
			return nil, notStored{err}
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
		if o.Unique != "" || o.Replace || o.Again || o.DedupID != "" || o.If != nil {
			return nil, invalid("call %q has a job of its own: leave out Unique, Replace, Again, DedupID and If", name)
		}
		message, err := t.message(args, o)
		if err != nil {
			return nil, err
		}
		return fields{"call": message.with(fields{"queue": t.queue()})}, nil
	})
}

// notStored is the fault of a step that a retry would only repeat.
type notStored struct{ error }

// doStep returns the stored outcome of a step. Only if there is none, it asks for the fields of the request.
func doStep[T any](ctx context.Context, kind, name string, describe func(key string) (fields, error)) (none T, err error) {
	if name == "" || cut(name, 128) != name {
		return none, invalid("the name of a step is %.200q; give 1 to 128 bytes of UTF-8", name)
	}
	b, err := enter(ctx, fmt.Sprintf("step %q", name))
	if err != nil {
		return none, err
	}
	all := &b.attempt.steps
	if err := all.begin(kind, name); err != nil {
		return none, err
	}
	// The step counts as failed until it has an outcome, in case the handler recovers from its panic.
	failure := errors.New("it has panicked")
	b.isInStep = true
	defer func() {
		b.isInStep = false
		all.finish(kind, name, failure)
	}()
	s, failure := b.attempt.step(ctx, kind, name, describe)
	if fault, ok := failure.(notStored); ok {
		return none, b.decide(Reject(fmt.Errorf("step %q is not stored: %w", name, fault.error)))
	}
	switch {
	case failure != nil:
		return none, failure
	case s.State == "waiting":
		return none, b.suspend(time.Now().Add(fromMs(s.LeftMs)))
	case s.State == "timed_out":
		return none, ErrNoSignal
	case s.State == "failed":
		return none, &JobError{Status{State: StateDead, Reason: s.Reason}}
	}
	return decode[T](s.Value, fmt.Sprintf("the value of step %q", name))
}

func (a *attempt) step(ctx context.Context, kind, name string, describe func(key string) (fields, error)) (s step, err error) {
	// What has run is stored even if the caller's context has ended, for as long as the job is this worker's.
	storing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(a.lease.ctx, cancel)()
	all, client := &a.steps, a.in.client
	all.load.Do(func() {
		all.loadErr = client.do(storing, call{route: "queue/steps", request: a.job.delivery(), patient: true}, &all.stored)
	})
	if errors.Is(all.loadErr, ErrQueueFull) {
		return step{State: "waiting", LeftMs: ms(fullTime)}, nil
	} else if all.loadErr != nil {
		return s, all.loadErr
	}
	for _, s := range all.stored.Steps {
		if s.Kind == kind && s.Name == name && (s.State == "done" || s.State == "timed_out") {
			return s, nil
		}
	}
	if err := cmp.Or(a.lease.check(), context.Cause(ctx)); err != nil {
		return s, err
	}
	request, err := describe(all.stored.Key)
	if err != nil {
		return s, err
	}
	// A call does not outlast a queue that is full or draining, since that queue may be waiting for the caller.
	store := call{route: "queue/step", request: request.with(a.job.delivery()).with(fields{"name": name}), patient: kind != "call"}
	for err = client.do(storing, store, &s); store.patient && errors.Is(err, ErrQueueFull) && storing.Err() == nil; {
		sleep(storing, time.Second)
		err = client.do(storing, store, &s)
	}
	if errors.Is(err, ErrTooLarge) {
		return s, notStored{err}
	}
	return s, err
}

func (s *steps) begin(kind, name string) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.used[[2]string{kind, name}] {
		return invalid("step %q is used twice in one attempt; give each step a name of its own", name)
	} else if s.used == nil {
		s.used, s.failed = map[[2]string]bool{}, map[string]error{}
	}
	s.used[[2]string{kind, name}] = true
	return nil
}

// finish lets the handler try a step again that has failed.
func (s *steps) finish(kind, name string, failure error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if failure != nil {
		delete(s.used, [2]string{kind, name})
	}
	if kind == "run" {
		s.failed[name] = failure
	}
}

// mayWait refuses a wait after a failure that the handler has ignored. The next run might take another way from there.
func (s *steps) mayWait() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for name, err := range s.failed {
		if err != nil {
			return invalid("step %q has failed, and would run again after the wait: handle its error inside the step: %v", name, err)
		}
	}
	return nil
}

// decide keeps the first verdict, and returns the one that holds, if there is any.
func (s *steps) decide(verdict error) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.verdict = cmp.Or(s.verdict, verdict)
	return s.verdict
}
