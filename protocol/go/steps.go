package trine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// fullTime is how long a job waits if the cluster has no room for its steps.
const fullTime = 5 * time.Second

const stepNameBytesMax = 128

// stepKey is the key under which the context of a step has its idempotency key.
type stepKey struct{}

// A stepID tells the steps of one job apart. The kind is "run", "sleep", "wait" or "call".
type stepID struct{ kind, name string }

// A describeFunc returns the fields of the request that stores a step. For Step, that runs the user's function.
// jobKey is the start of the idempotency keys of the job.
type describeFunc func(jobKey string) (fields, error)

// A step is as a node shows it.
type step struct {
	Name, Kind, State, Reason string
	Value                     data
	LeftMs                    int64 `json:"left_ms"`
}

// steps has what the branches of one attempt share.
type steps struct {
	// load guards stored and loadErr: the first step reads what earlier attempts have stored.
	load   sync.Once
	stored struct {
		Key   string
		Steps []step
	}
	loadErr error

	mutex sync.Mutex
	// used has the steps that have begun and not failed.
	used map[stepID]bool
	// failed has the last error of each function by its step's name, which is nil after a success.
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
	return doStep[T](ctx, stepID{"run", name}, func(jobKey string) (fields, error) {
		stepCtx := context.WithValue(ctx, stepKey{}, jobKey+":"+name)
		result, err := fn(stepCtx)
		if err != nil {
			return nil, err
		}
		if cause := context.Cause(ctx); isInterruption(cause) {
			// The function has perhaps only given up.
			return nil, cause
		}
		text, err := encode(&result)
		if err != nil {
			return nil, notStored{err}
		}
		// A result that cannot be read back would fail every later attempt.
		if _, err := decode[T](text, "its JSON"); err != nil {
			return nil, notStored{err}
		}
		return fields{"result": data(text)}, nil
	})
}

// isInterruption tells whether the worker has ended a context to stop the work under it.
func isInterruption(cause error) bool {
	return errors.Is(cause, ErrStopping) || errors.Is(cause, ErrTimeout) || errors.Is(cause, ErrLost)
}

// IdempotencyKey returns a text that names the running [Step] of one job, in every attempt. It is empty outside a step.
func IdempotencyKey(ctx context.Context) string {
	key, _ := ctx.Value(stepKey{}).(string)
	return key
}

// Sleep is a step that lets time pass, without a worker. Until the time is over, it returns [ErrSuspended].
func Sleep(ctx context.Context, name string, d time.Duration) error {
	_, err := doStep[any](ctx, stepID{"sleep", name}, func(string) (fields, error) {
		return fields{"sleep_ms": ms(max(d, 0))}, nil
	})
	return err
}

// Wait is a step that returns the value of [Client.Signal], or [ErrNoSignal] after a timeout that is not 0.
// Until then, it returns [ErrSuspended].
func Wait[T any](ctx context.Context, name string, timeout time.Duration) (T, error) {
	if timeout < 0 {
		// The time is over already, and 0 would mean no limit.
		timeout = time.Millisecond
	}
	return doStep[T](ctx, stepID{"wait", name}, func(string) (fields, error) {
		wait := fields{}.with(fields{"timeout_ms": ms(timeout)})
		return fields{"wait": wait}, nil
	})
}

// Call is a step that sends the task once, and returns its result, or a [JobError] if that job is dead or gone.
// Until then, it returns [ErrSuspended]. The job is the caller's own, so [Task.Unique] does not apply.
func (t Task[A, R]) Call(ctx context.Context, name string, args A, opts *SendOpts) (R, error) {
	return doStep[R](ctx, stepID{"call", name}, func(string) (fields, error) {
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
func doStep[T any](ctx context.Context, id stepID, describe describeFunc) (T, error) {
	var zero T
	// truncate also changes a name that is not UTF-8.
	if id.name == "" || truncate(id.name, stepNameBytesMax) != id.name {
		return zero, invalid("the name of a step is %.200q; give 1 to 128 bytes of UTF-8", id.name)
	}
	b, err := currentBranch(ctx, fmt.Sprintf("step %q", id.name))
	if err != nil {
		return zero, err
	}
	if err := b.attempt.steps.begin(id); err != nil {
		return zero, err
	}

	// The step counts as failed until it has an outcome, in case the handler recovers from its panic.
	failure := errors.New("it has panicked")
	b.isInStep = true
	defer func() {
		b.isInStep = false
		b.attempt.steps.finish(id, failure)
	}()
	var taken step
	taken, failure = b.attempt.takeStep(ctx, id, describe)

	if fault, ok := failure.(notStored); ok {
		reason := fmt.Errorf("step %q is not stored: %w", id.name, fault.error)
		return zero, b.failAttempt(Reject(reason))
	}
	if failure != nil {
		return zero, failure
	}
	switch taken.State {
	case "waiting":
		wake := time.Now().Add(fromMs(taken.LeftMs))
		return zero, b.suspend(wake)
	case "timed_out":
		return zero, ErrNoSignal
	case "failed":
		return zero, &JobError{Status{State: StateDead, Reason: taken.Reason}}
	default:
		return decode[T](taken.Value, fmt.Sprintf("the value of step %q", id.name))
	}
}

// takeStep returns a step that an earlier attempt has finished, or else runs and stores it.
func (a *attempt) takeStep(ctx context.Context, id stepID, describe describeFunc) (step, error) {
	// What has run is stored even if the caller's context has ended, for as long as the job is this worker's.
	storing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stopWatchingLease := context.AfterFunc(a.lease.ctx, cancel)
	defer stopWatchingLease()

	err := a.loadSteps(storing)
	if errors.Is(err, ErrQueueFull) {
		// The job waits for room as if it slept, which uses no attempt.
		return step{State: "waiting", LeftMs: ms(fullTime)}, nil
	}
	if err != nil {
		return step{}, err
	}
	if finished, ok := a.steps.findFinished(id); ok {
		return finished, nil
	}

	// Start no new work for a job that is lost or interrupted.
	if err := a.lease.check(); err != nil {
		return step{}, err
	}
	if err := context.Cause(ctx); err != nil {
		return step{}, err
	}
	request, err := describe(a.steps.stored.Key)
	if err != nil {
		return step{}, err
	}
	return a.storeStep(storing, id, request)
}

// loadSteps reads the steps of earlier attempts at its first call. Later calls return the same error.
func (a *attempt) loadSteps(ctx context.Context) error {
	a.steps.load.Do(func() {
		load := call{route: "queue/steps", request: a.job.delivery(), retryForever: true}
		a.steps.loadErr = a.in.client.do(ctx, load, &a.steps.stored)
	})
	return a.steps.loadErr
}

// storeStep repeats the request, and never the work, until the cluster has the step.
func (a *attempt) storeStep(ctx context.Context, id stepID, request fields) (step, error) {
	// A call does not outlast a queue that is full or draining, since that queue may be waiting for the caller.
	mayWaitForRoom := id.kind != "call"
	store := call{
		route:        "queue/step",
		request:      request.with(a.job.delivery()).with(fields{"name": id.name}),
		retryForever: mayWaitForRoom,
	}
	var stored step
	for {
		err := a.in.client.do(ctx, store, &stored)
		if mayWaitForRoom && errors.Is(err, ErrQueueFull) && ctx.Err() == nil {
			sleep(ctx, time.Second)
			continue
		}
		if errors.Is(err, ErrTooLarge) {
			return stored, notStored{err}
		}
		return stored, err
	}
}

// findFinished returns the outcome that an earlier attempt has stored for a step.
func (s *steps) findFinished(id stepID) (step, bool) {
	for _, stored := range s.stored.Steps {
		isSame := stored.Kind == id.kind && stored.Name == id.name
		isFinished := stored.State == "done" || stored.State == "timed_out"
		if isSame && isFinished {
			return stored, true
		}
	}
	return step{}, false
}

// begin refuses a second use of a name, which would get the result of the first.
func (s *steps) begin(id stepID) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.used[id] {
		return invalid("step %q is used twice in one attempt; give each step a name of its own", id.name)
	}
	// Most jobs have no steps, so the first one makes the maps.
	if s.used == nil {
		s.used = map[stepID]bool{}
		s.failed = map[string]error{}
	}
	s.used[id] = true
	return nil
}

// finish lets the handler try a step again that has failed.
func (s *steps) finish(id stepID, failure error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if failure != nil {
		delete(s.used, id)
	}
	if id.kind == "run" {
		s.failed[id.name] = failure
	}
}

// checkWait refuses a wait after a failure that the handler has ignored. The next run might take another way from there.
func (s *steps) checkWait() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for name, err := range s.failed {
		if err != nil {
			return invalid("step %q has failed, and would run again after the wait: handle its error inside the step: %v", name, err)
		}
	}
	return nil
}

// decide sets the verdict unless there is one, and returns the one that holds.
func (s *steps) decide(verdict error) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.verdict == nil {
		s.verdict = verdict
	}
	return s.verdict
}

// currentVerdict is nil until a step has decided how the attempt ends.
func (s *steps) currentVerdict() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.verdict
}
