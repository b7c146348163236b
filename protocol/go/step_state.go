package trine

// This file has what one run of a handler remembers about its steps beyond the stored history, such as the failures
// that the handler has seen. From that it judges how the handler ends: whether its error would come again in every run,
// and whether its snooze can lead anywhere.
//
// A failure is handled, and so final, once the handler has caught it and begun another step. A wait is abandoned if the
// handler goes on before its end, because a branch beside it has failed.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"trine.example/trine/internal/wire"
)

// returnsMax is how often a loop may take a final failure, beyond the attempts of its step, before it counts as endless.
const returnsMax = 100

// snoozesMax is how often a handler may snooze after a final failure, without finishing a step, before that counts as endless.
const snoozesMax = 100

// steps has what the branches of one attempt share.
type steps struct {
	// load guards history and loadErr: the first step reads what earlier attempts have stored.
	load    sync.Once
	history *history
	loadErr error
	// resumed is what the worker may keep of that for the job's next run.
	resumed atomic.Pointer[resumedSteps]

	// patches has the answers that Patched has given in this run. It changes only while no branch runs.
	patches map[string]bool

	mutex sync.Mutex
	// used has the steps that have begun and not failed.
	used map[stepID]bool
	// returned has the errors of functions and calls that the handler has got.
	returned map[stepID]returnedError
	// lastFailed is the last function or call whose failure the handler has got.
	lastFailed stepID
	// abandoned counts how often this run has gone on without a wait.
	abandoned map[stepID]int
	// inLastAttempt has the functions that have begun the last of the job's attempts, and have not worked.
	inLastAttempt map[stepID]bool
	// expectsRetry is set once the handler has been told that this is not the last attempt.
	expectsRetry bool
	// renewedAttempts is the job's limit once this delivery has stored a new step, which makes it the first attempt.
	renewedAttempts int
	// verdict halts all branches and ends the attempt, whatever the handler returns.
	verdict error
}

// A returnedError is the failure of a step, and how many times the handler has got it in this run.
type returnedError struct {
	err   error
	times int
	// isAnswered is set once another step has followed.
	isAnswered bool
}

func (s *steps) locked(change func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	change()
}

// claim refuses a second use of a name, which would get the result of the first.
func (s *steps) claim(id stepID) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.used[id] {
		return invalid("step %q is used twice in one attempt; give each step a name of its own", id.name)
	}
	// Most jobs have no steps, so the first one makes the maps.
	if s.used == nil {
		s.used = map[stepID]bool{}
		s.returned = map[stepID]returnedError{}
		s.abandoned = map[stepID]int{}
		s.inLastAttempt = map[stepID]bool{}
	}
	s.used[id] = true
	return nil
}

// release lets the handler take these steps again.
func (s *steps) release(ids ...stepID) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, id := range ids {
		delete(s.used, id)
	}
}

func (s *steps) nextAbandonment(id stepID) abandonment {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return abandonment{id, s.abandoned[id] + 1}
}

// abandon notes that this run goes on without a wait, whose name is then free.
func (s *steps) abandon(id stepID) abandonment {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.used, id)
	s.abandoned[id]++
	return abandonment{id, s.abandoned[id]}
}

// noteReturn counts that the handler gets the failure of a step. If the function has failed in this run, the handler
// gets the original error, and otherwise the stored copy.
func (s *steps) noteReturn(id stepID, stored error) returnedError {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	returned, isKnown := s.returned[id]
	if !isKnown {
		returned.err = stored
	}
	returned.times++
	s.returned[id] = returned
	return returned
}

// returnedIDs returns the steps whose errors the handler has got.
func (s *steps) returnedIDs() []stepID {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return slices.Collect(maps.Keys(s.returned))
}

// prepareSnooze lets the functions run again whose failures the handler answers with a snooze.
func (s *steps) prepareSnooze(ctx context.Context, failures []stepID) error {
	for _, id := range failures {
		if _, err := s.history.reopen(ctx, id); err != nil {
			return err
		}
	}
	return s.countSnooze(ctx)
}

// countSnooze rejects a job that keeps snoozing after a final failure. The handler may be polling for something else,
// or hoping that the failed step runs again, which it never will. Only the number of snoozes tells these apart.
//
// The count has to outlast this run, so each snooze is stored as a failure of a made-up step, which a redrive resets.
// That step is named after the number of finished steps, so any progress starts a new count.
func (s *steps) countSnooze(ctx context.Context) error {
	var failed stepID
	var hasAdvanced bool
	s.locked(func() { failed, hasAdvanced = s.lastFailed, s.renewedAttempts > 0 })
	if failed.name == "" || hasAdvanced || !s.history.find(failed).Handled {
		return nil
	}
	done := s.history.count(func(known step) bool { return known.State == "done" })
	refusal := fmt.Errorf("no snooze runs step %q again, since a step has followed its failure: snooze inside a step", failed.name)
	request := wire.QueueFailStep{Reason: refusal.Error(), Attempts: snoozesMax}
	counter, err := s.history.fail(ctx, stepID{"run", fmt.Sprint("trine:snoozes:", done)}, request)
	if counter.State == "failed" {
		return Reject(refusal)
	}
	return err
}

// rejectIfFinal rejects an error of the handler that comes from a stored failure, which every later run would repeat.
func (s *steps) rejectIfFinal(err error) error {
	if err == nil || isRejection(err) {
		return err
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for id, returned := range s.returned {
		isSame := errors.Is(err, returned.err) || fmt.Sprint(err) == fmt.Sprint(returned.err)
		isHandled := s.history.find(id).Handled
		// Repeating the failure's message is weaker evidence, which counts only while no step has followed the failure.
		isQuoted := !isHandled && quotes(err, returned.err)
		// Until the failure of a call is handled, the next attempt may find its job redriven.
		isFinal := id.kind == "run" || (isHandled && !s.expectsRetry)
		if isFinal && (isSame || isQuoted) {
			return Reject(err)
		}
	}
	return err
}

// isLastAttempt corrects what was true when the delivery began. Since then, a stored step may have renewed the job's
// attempts, or a function may have begun its own last one.
func (s *steps) isLastAttempt(wasLast bool) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	isStillLast := wasLast && s.renewedAttempts <= 1
	isLast := isStillLast || len(s.inLastAttempt) > 0
	s.expectsRetry = s.expectsRetry || !isLast
	return isLast
}

// decide sets the verdict unless there is one, and tells whether it did.
func (s *steps) decide(verdict error) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.verdict != nil {
		return false
	}
	s.verdict = verdict
	return true
}

// currentVerdict is nil until a step has decided how the attempt ends.
func (s *steps) currentVerdict() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.verdict
}
