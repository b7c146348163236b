package trine

// This file catches a replay that goes another way than the first run. Suppose that the step "ship" fails, the handler
// finds `err == ErrNoCarrier`, begins the step "refund", and the worker dies. The replay gets a copy of the error, for
// which == is false, and would silently skip the refund.
//
// So the run that has the original error stores the name of the next step, its follower. A replay that takes another
// step there, or none, makes the job dead, with advice.

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"trine.example/trine/internal/wire"
)

const (
	followerPrefix = "trine:after:"
	// followersMax keeps a job with many failures from using up its steps for this check.
	followersMax = 50
)

// followerMarker names the step that stores what has followed a failure. After a redrive, the error may be another one.
func (h *history) followerMarker(failed stepID) stepID {
	digest := sha256.Sum256([]byte(failed.name + " " + h.find(failed).Reason))
	return stepID{"run", fmt.Sprintf("%s%x", followerPrefix, digest[:8])}
}

// follow stores or checks that the branch answers its latest failures with this step.
func (b *branch) follow(ctx context.Context, next stepID) error {
	s := &b.attempt.steps
	follower := strings.TrimSpace(next.kind + " " + next.name)
	for failed := range b.unanswered {
		delete(b.unanswered, failed)
		if failed == next {
			// The handler's own loop takes the step again.
			continue
		}
		failure := s.markAnswered(failed)
		if failure == nil {
			continue
		}
		err := cmp.Or(b.interruption(ctx), s.history.checkFollower(failed, failure, follower))
		if _, isCopy := failure.(*storedError); err == nil && !isCopy {
			err = s.history.storeFollower(ctx, failed, follower)
		}
		if err != nil {
			return b.failAttempt(err)
		}
	}
	return nil
}

// markAnswered returns the error that the handler has got from a step, but only for the first step that follows it.
func (s *steps) markAnswered(failed stepID) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	returned := s.returned[failed]
	if returned.err == nil || returned.isAnswered {
		return nil
	}
	returned.isAnswered = true
	s.returned[failed] = returned
	return returned.err
}

func (h *history) storeFollower(ctx context.Context, failed stepID, follower string) error {
	if h.followers.Add(1) > followersMax {
		return nil
	}
	text, _ := marshal(follower)
	_, err := h.store(ctx, h.followerMarker(failed), wire.QueueStep{Result: text})
	return err
}

// checkFollower rejects a replay that goes on differently. If errors.Is has recognized the copy, the handler has
// understood the error, and the difference comes from a new version of its code, which is allowed.
func (h *history) checkFollower(failed stepID, got error, follower string) error {
	copied, isCopy := got.(*storedError)
	marker := h.find(h.followerMarker(failed))
	if !isCopy || copied.isRecognized.Load() || !marker.hasOutcome() {
		return nil
	}
	expected, _ := decode[string](marker.Value.bytes, "the next step")
	if expected == follower {
		return nil
	}
	const advice = "examine its error with errors.Is or errors.As and not with ==, keep that order of steps, and redrive the job"
	return Reject(invalid("an earlier run has gone on with %q after step %q failed, and this one does not: %s", expected, failed.name, advice))
}

// checkEnd rejects a replay that ends the job where an earlier run has taken another step.
func (s *steps) checkEnd() (err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for failed, returned := range s.returned {
		if !returned.isAnswered {
			err = cmp.Or(err, s.history.checkFollower(failed, returned.err, ""))
		}
	}
	return err
}
