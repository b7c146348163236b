package trine

// This file tracks the stored steps that a run has yet to reach. While any remain, an earlier run has got further than
// this one. Patched answers by that, and emit.go holds events back.

import (
	"strings"
	"sync"
)

// privatePrefix begins the names of the steps that workers store for themselves.
const privatePrefix = "trine:"

type remainingSteps struct {
	mutex sync.Mutex
	ids   map[stepID]bool
	// byRank has all stored steps. Those before the position skipped no longer remain.
	byRank  []stepID
	skipped int
	// lastChoice is the highest rank among the stored choices of First that this run has come to.
	lastChoice int
}

func (r *remainingSteps) fill(stored map[stepID]step) {
	r.ids, r.byRank = map[stepID]bool{}, make([]stepID, len(stored))
	for id, known := range stored {
		r.byRank[known.rank] = id
		// The handler never comes to a private step.
		isPrivate := strings.HasPrefix(id.name, privatePrefix) && !strings.HasPrefix(id.name, patchPrefix)
		if !isPrivate && !known.Early {
			r.ids[id] = true
		}
	}
}

func (r *remainingSteps) isEmpty() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return len(r.ids) == 0
}

// reach removes a step, and tells whether it has remained until now.
func (r *remainingSteps) reach(id stepID) (isReplayed bool) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	isReplayed = r.ids[id]
	delete(r.ids, id)
	return isReplayed
}

func (r *remainingSteps) noteChoice(choice step) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.lastChoice = max(r.lastChoice, choice.rank)
}

// skipLosers removes the steps before the last choice. A replay runs only its winner, so the steps of the losers would
// remain for ever. Call it outside all branches, because another branch may have yet to reach some of those steps.
func (r *remainingSteps) skipLosers() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for ; r.skipped < r.lastChoice; r.skipped++ {
		delete(r.ids, r.byRank[r.skipped])
	}
}
