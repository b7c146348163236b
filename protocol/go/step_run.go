package trine

// This file takes one step. doStep leads through it:
//
//  1. enter claims the name of the step, and loads the history.
//  2. take replays a stored outcome. Without one, begin runs the function, or starts the sleep, wait, call or map.
//  3. The handler gets the value or the stored failure. If the step has to wait or to be retried, its branch halts.
//
// Only stored outcomes may decide which steps run. Any other error goes to failAttempt, after which no step begins.
//
// A branch is one flow of the handler, and takes no further step in this run once it halts. A compensation is a step
// that follows a failure which the handler has caught, such as a refund. An abandonment is a wait that the handler has
// left before its end, because a branch beside it has failed.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"trine.example/trine/internal/wire"
)

// An action is what a step does unless it has an outcome: it runs a function, sends the jobs of a map, or else sends a
// request.
type action struct {
	// run returns the JSON of the result.
	run         func(context.Context) ([]byte, error)
	maxAttempts int
	mapped      *mapping
	request     wire.QueueStep
	// isOfReplay means that an earlier run has been here even if the step is new.
	isOfReplay bool
}

// notStored is the fault of a result, which a retry would only repeat.
type notStored struct{ error }

// enter takes the name of a step for the caller's branch, and makes sure that the history is there.
func enter(ctx context.Context, id stepID) (*branch, error) {
	// truncate also changes a name that is not UTF-8.
	if id.name == "" || truncate(id.name, stepNameBytesMax) != id.name {
		return nil, invalid("the name of a step is %.200q; give 1 to 128 bytes of UTF-8", id.name)
	}
	b, err := currentBranch(ctx, fmt.Sprintf("step %q", id.name))
	if err != nil {
		return nil, err
	}
	if err := b.attempt.steps.claim(id); err != nil {
		return nil, err
	}
	b.used = append(b.used, id)
	if err := b.requireHistory(ctx, id); err != nil {
		return nil, err
	}
	return b, b.follow(ctx, id)
}

// requireHistory loads the history for the first step of a run. It halts the branch if the job may not begin its steps yet.
func (b *branch) requireHistory(ctx context.Context, id stepID) error {
	s := &b.attempt.steps
	s.load.Do(func() {
		var resumed *resumedSteps
		s.history, resumed, s.loadErr = loadHistory(ctx, b.attempt)
		s.resumed.Store(resumed)
	})
	if s.loadErr != nil {
		return b.failAttempt(s.loadErr)
	}
	if s.history.roomTime > 0 {
		return b.halt(halt{why: haltBusy, id: id, wait: s.history.roomTime})
	}
	return nil
}

// doStep returns the outcome of a step, and begins the step if it has none.
func doStep[T any](ctx context.Context, id stepID, act action) (value T, err error) {
	b, err := enter(ctx, id)
	if err != nil {
		return value, err
	}
	text, err := b.take(ctx, id, act)
	if err != nil {
		return value, err
	}
	what := fmt.Sprintf("the value of step %q", id.name)
	if id.kind == "wait" {
		// A signal comes from outside, so the handler decides what a bad one means.
		return decode[T](text, what)
	}
	if value, err = decodeOrRecover[T](text, what); err != nil {
		// The step has not failed, so the handler must not compensate for it.
		return value, b.failAttempt(err)
	}
	return value, err
}

// decodeOrRecover also returns an error if the type's own UnmarshalJSON panics.
func decodeOrRecover[T any](text []byte, what string) (value T, err error) {
	defer catch(&err)
	return decode[T](text, what)
}

// take returns the JSON of an outcome, or the error for the handler.
func (b *branch) take(ctx context.Context, id stepID, act action) (_ []byte, err error) {
	s := &b.attempt.steps
	b.reach(id, act)
	if !b.isRoot() && s.history.hasAbandoned(s.nextAbandonment(id)) {
		// An earlier run has gone on without this wait. Even if it has ended since, this run has to go the same way.
		return nil, b.halt(halt{why: haltAbandoned, id: id})
	}
	taken := s.history.find(id)
	if !taken.hasOutcome() || taken.Early {
		var halted *halt
		taken, halted, err = b.begin(ctx, id, act)
		if err != nil {
			return nil, b.failAttempt(err)
		}
		if halted != nil {
			return nil, b.halt(*halted)
		}
	}
	b.agesMs = append(b.agesMs, taken.AgeMs)
	b.position.pass(id)
	switch taken.State {
	case "timed_out":
		return nil, ErrNoSignal
	case "failed":
		return nil, b.failureOf(ctx, id, taken.Reason)
	default:
		return taken.Value.bytes, nil
	}
}

// failureOf returns the error of a failed function or call, and notes that this branch has seen it.
func (b *branch) failureOf(ctx context.Context, id stepID, reason string) error {
	history := b.attempt.steps.history
	if !history.find(id).Handled {
		b.failures = addAll(b.failures, map[stepID]bool{id: true})
	}
	b.attempt.steps.locked(func() { b.attempt.steps.lastFailed = id })
	stored := childError(reason)
	if id.kind == "run" {
		copied := decodeError(reason)
		if copied.Fatal {
			return b.failAttempt(Reject(copied))
		}
		stored = copied
		b.unanswered = addAll(b.unanswered, map[stepID]bool{id: true})
	}
	// The handler may take the step again, in a retry loop of its own.
	b.attempt.steps.release(id)
	returned := b.attempt.steps.noteReturn(id, stored)
	// If the function has failed three times, the first three rounds of such a loop are a replay. The fourth asks for a
	// new attempt.
	extraRounds := returned.times - max(history.find(id).Failures, 1)
	if extraRounds > 0 {
		reopened, err := history.reopen(ctx, id)
		if err != nil {
			return b.failAttempt(err)
		}
		if reopened.State == "waiting" {
			return b.halt(halt{why: haltRetry, id: id, wait: fromMs(reopened.LeftMs), err: returned.err})
		}
	}
	if extraRounds > returnsMax {
		return b.failAttempt(Reject(fmt.Errorf("step %q has no attempt left, but a loop keeps taking it: %w", id.name, returned.err)))
	}
	return returned.err
}

// childError is the error of a call, or of an item of a map, whose job has no result.
func childError(reason string) error { return &JobError{Status{State: StateDead, Reason: reason}} }

// begin returns a new outcome of a step, or a halt, or an error that is not stored.
func (b *branch) begin(ctx context.Context, id stepID, act action) (taken step, halted *halt, err error) {
	history := b.attempt.steps.history
	if err := b.checkMayBegin(ctx); err != nil {
		return taken, nil, err
	}
	// The refusal comes before the wait is stored. Otherwise the next attempt could find it over, and go on.
	if isNewWait := id.kind != "run" && history.find(id).State == ""; isNewWait {
		if err := b.checkNoLock(id); err != nil {
			return taken, nil, err
		}
	}
	if halted, err = b.storeDecisions(ctx); halted != nil || err != nil {
		return taken, halted, err
	}
	// Those requests took time, in which another branch may have ended the attempt, or the lease may have been lost.
	if err := cmp.Or(b.checkMayBegin(ctx), history.reserve(id)); err != nil {
		return taken, nil, err
	}
	if act.run != nil {
		return b.runFunction(ctx, id, act)
	}
	switch taken = history.find(id); {
	case taken.Awaited:
		// The step will wake the job at its end already, so there is nothing to store.
	case act.mapped != nil:
		taken, err = b.storeMap(ctx, id, act.mapped)
	case id.kind == "call":
		taken, err = b.storeCall(ctx, id, *act.request.Call)
	default:
		taken, err = b.store(ctx, id, act.request)
	}
	if taken.State == "waiting" {
		halted = &halt{why: haltIdle, id: id, wait: fromMs(taken.LeftMs)}
		if id.kind == "call" {
			halted.why = haltBusy
		}
	}
	return taken, halted, err
}

func (b *branch) checkMayBegin(ctx context.Context) error {
	return cmp.Or(b.attempt.steps.currentVerdict(), b.interruption(ctx), context.Cause(ctx))
}

// interruption returns why the worker has stopped the work under a context. Detaching the context does not hide that.
func (b *branch) interruption(ctx context.Context) error {
	for _, cause := range []error{b.attempt.lease.check(), context.Cause(b.attempt.ctx), context.Cause(ctx)} {
		if errors.Is(cause, ErrStopping) || errors.Is(cause, ErrTimeout) || errors.Is(cause, ErrLost) {
			return cause
		}
	}
	return nil
}

// storeDecisions makes the failures that the branch has seen final before their compensation begins.
func (b *branch) storeDecisions(ctx context.Context) (halted *halt, err error) {
	history := b.attempt.steps.history
	b.forgetDecided()
	// Calls go first. An operator may have redriven a called job since the history was loaded, and the branch then waits
	// for it again. By that time, no failure of a function may have been made final for a compensation that never runs.
	for _, kind := range []string{"call", "run"} {
		for id := range b.failures {
			if id.kind != kind {
				continue
			}
			open, err := history.handle(ctx, id)
			if err != nil {
				return nil, err
			}
			halted = cmp.Or(halted, open)
		}
		if halted != nil {
			return halted, nil
		}
	}
	return nil, history.abandon(ctx, slices.Collect(maps.Keys(b.abandonments)))
}

// forgetDecided drops the failures and abandonments that are stored as final. Each later step would look at them again.
func (b *branch) forgetDecided() {
	s := &b.attempt.steps
	maps.DeleteFunc(b.failures, func(id stepID, _ bool) bool { return s.history.find(id).Handled })
	maps.DeleteFunc(b.abandonments, func(left abandonment, _ bool) bool { return s.history.hasAbandoned(left) })
}

// store stores a step.
func (b *branch) store(ctx context.Context, id stepID, request wire.QueueStep) (step, error) {
	s := &b.attempt.steps
	isProgress := id.kind == "run" || s.history.find(id).isNew()
	stored, err := s.history.store(ctx, id, request)
	if err == nil && isProgress {
		b.noteProgress()
	}
	return stored, err
}

// noteProgress follows a new step. The cluster gives fresh attempts to a job for that, which IsLastAttempt has to know.
func (b *branch) noteProgress() {
	s := &b.attempt.steps
	s.locked(func() { s.renewedAttempts = b.attempt.ownAttempts() })
}

// runFunction runs the function of a step, and stores its result or its failure. It returns what begin does.
func (b *branch) runFunction(ctx context.Context, id stepID, act action) (step, *halt, error) {
	s := &b.attempt.steps
	if act.maxAttempts == 0 && s.history.find(id).Failures+1 >= b.attempt.ownAttempts() {
		s.locked(func() { s.inLastAttempt[id] = true })
	}
	job := b.attempt.job
	inSpan, endSpan := job.client.startSpan(ctx, Span{Task: job.Task, Queue: job.Queue, Step: id.name})
	b.isInStep = true
	text, err := act.run(context.WithValue(inSpan, stepKey{}, runningStep{name: id.name, key: s.history.key + ":" + id.name}))
	b.isInStep = false
	spanErr := err
	if isSnooze(err) {
		spanErr = nil
	}
	defer endSpan(&spanErr)
	if cause := b.interruption(ctx); cause != nil {
		// Whatever the function has returned, it has perhaps only given up.
		return step{}, nil, cause
	}
	if fault, ok := err.(notStored); ok {
		return step{}, nil, b.refuseResult(ctx, id, fault.error)
	}
	if err != nil {
		return b.failFunction(ctx, id, act.maxAttempts, err)
	}
	s.locked(func() {
		delete(s.inLastAttempt, id)
		delete(s.returned, id)
	})
	// A refusal of the events must not be taken for one of the result.
	if err := b.attempt.events.flush(b.attempt.lease.ctx); err != nil {
		return step{}, nil, err
	}
	stored, err := b.store(ctx, id, wire.QueueStep{Result: text})
	// A cluster at an older feature level has a lower limit.
	if errors.Is(err, ErrTooLarge) || needsLevel(err) {
		err = b.refuseResult(ctx, id, err)
	}
	return stored, nil, err
}

// failFunction counts a failure. It returns a halt while the function has attempts left, and then the failed step.
func (b *branch) failFunction(ctx context.Context, id stepID, maxAttempts int, failure error) (step, *halt, error) {
	s := &b.attempt.steps
	failure = b.attempt.snoozeIfOutage(failure)
	if isSnooze(failure) {
		return step{}, nil, failure
	}
	if isRejection(failure) {
		maxAttempts = 1
	}
	reason, isShortened := s.history.encodeFailure(failure)
	request := wire.QueueFailStep{Reason: reason, Attempts: int64(maxAttempts), Defaults: b.attempt.retryDefaults()}
	stored, err := s.history.fail(ctx, id, request)
	if err != nil {
		return step{}, nil, fmt.Errorf("the failure of step %q is not stored: %w; it was: %v", id.name, err, failure)
	}
	if stored.State == "waiting" {
		return step{}, &halt{why: haltRetry, id: id, wait: fromMs(stored.LeftMs), err: failure}, nil
	}
	if isShortened {
		// This run must not decide by what a replay lacks.
		failure = decodeError(reason)
	}
	s.locked(func() { s.returned[id] = returnedError{err: failure} })
	return step{State: "failed"}, nil, nil
}

// refuseResult returns the rejection of a job whose work is done, and must be neither repeated nor compensated for.
func (b *branch) refuseResult(ctx context.Context, id stepID, cause error) error {
	history := b.attempt.steps.history
	refusal := fmt.Errorf("the result of %q cannot be stored (rename the step to run it again): %w", id.name, cause)
	// true marks the failure as fatal: a replay rejects the job, and does not let the handler compensate.
	reason := encodeError(refusal, true, stepErrorBytesMax)
	_, err := history.fail(ctx, id, wire.QueueFailStep{Reason: reason, Attempts: 1})
	if err == nil {
		_, err = history.handle(ctx, id)
	}
	return Reject(errors.Join(refusal, err))
}
