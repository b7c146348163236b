package trine

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"trine.example/trine/internal/wire"
)

// A replay gets a copy of a step's error, which fails == and type assertions, so the handler might skip a compensation
// that it has begun. The run that has the original therefore stores which step has followed it, and replays are checked.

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
		var returned returnedError
		s.locked(func() {
			if returned = s.returned[failed]; returned.err != nil {
				s.returned[failed] = returnedError{err: returned.err, times: returned.times, isAnswered: true}
			}
		})
		if returned.err == nil || returned.isAnswered || !s.history.storesFailures {
			continue
		}
		err := cmp.Or(b.interruption(ctx), s.history.checkFollower(failed, returned.err, follower))
		if _, isCopy := returned.err.(*storedError); err == nil && !isCopy {
			err = s.history.storeFollower(ctx, failed, follower)
		}
		if err != nil {
			return b.failAttempt(err)
		}
	}
	return nil
}

func (h *history) storeFollower(ctx context.Context, failed stepID, follower string) error {
	if h.count(func(s step) bool { return strings.HasPrefix(s.Name, followerPrefix) }) >= followersMax {
		return nil
	}
	text, _ := marshal(follower)
	_, err := h.store(ctx, h.followerMarker(failed), wire.QueueStep{Result: text})
	return err
}

// checkFollower rejects a replay that goes on differently. If errors.Is has recognized the copy, that is due to a deploy.
func (h *history) checkFollower(failed stepID, got error, follower string) error {
	copied, isCopy := got.(*storedError)
	marker := h.find(h.followerMarker(failed))
	if !isCopy || copied.isRecognized.Load() || !marker.hasOutcome() {
		return nil
	}
	expected, _ := decode[string](marker.Value, "the next step")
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
