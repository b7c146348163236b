package trine

// This file has the worker's copy of the steps that the cluster stores for a job, and all requests that change them. It
// decides nothing: step_run.go says which request is due.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const stepsMax = 10_000

// A stepID tells the steps of one job apart. The kind is "run", "sleep", "wait" or "call".
type stepID struct{ kind, name string }

// A step is as a node shows it. One that is not stored has no State.
type step struct {
	Name, Kind, State, Reason string
	Value                     payload
	LeftMs                    int64 `json:"left_ms"`
	AgeMs                     int64 `json:"age_ms"`
	Failures                  int
	// Job is nil until a call has sent its job, or a map all its jobs.
	Job *struct{}
	// Handled makes a failure final: another step has followed it, so no redrive runs it again.
	Handled bool
	// Awaited means that the end of the step will wake the job.
	Awaited bool
	// Abandoned means that the job has gone on without the step, because a branch beside it has failed.
	Abandoned bool
	// Early means that a wait has its signal, but that no run has taken it.
	Early bool
	// rank is the position of a step that the run has begun with, in the order of first use.
	rank int
}

func (s *step) eachPayload(visit func(*payload)) { visit(&s.Value) }

func (s step) hasOutcome() bool { return s.State != "" && s.State != "waiting" }

// isNew tells whether no run has taken the step.
func (s step) isNew() bool { return s.State == "" || s.Early }

// An abandonment is a wait that a job has gone on without. That may happen more than once, so count starts at 1.
type abandonment struct {
	id    stepID
	count int
}

// marker names the step that stores a repeated abandonment, because the cluster marks a step only once.
func (a abandonment) marker() stepID {
	digest := sha256.Sum256([]byte(a.id.kind + " " + a.id.name))
	return stepID{"run", fmt.Sprintf("trine:abandoned:%d:%x", a.count, digest[:8])}
}

// A history has the stored steps of a job as one delivery knows them, and makes the requests that change them.
type history struct {
	job    *JobInfo
	lease  *lease
	events *eventBuffer
	// key is the start of the job's idempotency keys.
	key string
	// roomTime is how long the job has to wait before it may begin its steps.
	roomTime  time.Duration
	remaining remainingSteps
	// followers counts the markers of step_replay.go.
	followers atomic.Int64

	// handling lets parallel branches share the request that handles a failure.
	handling sync.Mutex
	mutex    sync.Mutex
	// steps also has those that are about to be stored.
	steps map[stepID]step
	// failureBytes is the size of the failures, with those that are about to be stored.
	failureBytes int
}

// loadHistory reads the stored steps of an attempt's job. It also returns them as the worker may keep them.
func loadHistory(ctx context.Context, a *attempt) (*history, *resumedSteps, error) {
	h := &history{job: a.job, lease: a.lease, events: &a.events}
	resumed, err := h.resume(ctx, a.in.stepCache.take(a.job.key()))
	if err != nil {
		return nil, nil, err
	}
	h.steps = maps.Clone(resumed.steps)
	h.remaining.fill(h.steps)
	for id, stored := range h.steps {
		h.failureBytes += len(stored.Reason)
		if strings.HasPrefix(id.name, followerPrefix) {
			h.followers.Add(1)
		}
	}
	return h, resumed, nil
}

// ask repeats a request, and never the work, for as long as the job is this worker's, even if the context has ended.
func (h *history) ask(ctx context.Context, request wire.Request, answer any) error {
	storing, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	stopWatchingLease := context.AfterFunc(h.lease.ctx, func() { cancel(context.Cause(h.lease.ctx)) })
	defer stopWatchingLease()
	asking := call{request: request, retryForever: true}
	switch request := request.(type) {
	case wire.QueueIgnoreSteps:
		asking.once = true
	case wire.QueueMap:
		asking.endsAtDraining = true
	case wire.QueueStep:
		// A call does not outlast a queue that is draining, since that queue may be waiting for the caller.
		asking.endsAtDraining = request.Call != nil
		if orZero(request.Call).MayWait {
			asking.wait = callWaitMax
		}
	}
	return h.job.client.do(storing, asking, answer)
}

func (h *history) find(id stepID) step {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.steps[id]
}

func (h *history) edit(id stepID, change func(*step)) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	edited := h.steps[id]
	change(&edited)
	h.steps[id] = edited
}

func (h *history) count(matches func(step) bool) (count int) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	for _, known := range h.steps {
		if matches(known) {
			count++
		}
	}
	return count
}

// encodeFailure returns the text to store for an error, and whether earlier failures have made it shorter.
func (h *history) encodeFailure(failure error) (reason string, isShortened bool) {
	reason = encodeError(failure, false, stepErrorBytesMax)
	h.mutex.Lock()
	defer h.mutex.Unlock()
	isShortened = h.failureBytes >= fullFailuresBytes && len(reason) > shortFailureBytes
	if isShortened {
		reason = encodeError(failure, false, shortFailureBytes)
	}
	h.failureBytes += len(reason)
	return reason, isShortened
}

// reserve refuses a step that is one too many, whose function then need not run in vain.
func (h *history) reserve(id stepID) error {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if _, isCounted := h.steps[id]; isCounted {
		return nil
	}
	if len(h.steps) >= stepsMax {
		return tooLarge("a job may have %d steps, and %q is one more: go on in a new job", stepsMax, id.name)
	}
	h.steps[id] = step{}
	return nil
}

// askAfterEvents makes a request that stores a step. No replay emits the events before that step again, so they are
// stored first.
func (h *history) askAfterEvents(ctx context.Context, request wire.Request, answer any) error {
	if err := h.events.flush(h.lease.ctx); err != nil {
		return err
	}
	return h.ask(ctx, request, answer)
}

// update makes a request whose answer is the step.
func (h *history) update(ctx context.Context, id stepID, request wire.Request) (stored step, err error) {
	if err := h.askAfterEvents(ctx, request, &stored); err != nil {
		return step{}, err
	}
	return h.record(id, stored), nil
}

// record takes over a step from an answer, and returns it with what the answer lacks.
func (h *history) record(id stepID, stored step) step {
	h.edit(id, func(known *step) {
		// The other ages are from the start of this delivery, so this outcome is newer than all of them.
		stored.AgeMs = 0
		if known.Early {
			// The signal keeps its rank among the outcomes.
			stored.AgeMs = known.AgeMs
		}
		// Not every answer has this mark.
		stored.Abandoned = known.Abandoned
		*known = stored
	})
	return stored
}

// fail counts a failed attempt of a function. It completes the request with the delivery and the name.
func (h *history) fail(ctx context.Context, id stepID, request wire.QueueFailStep) (step, error) {
	request.QueueReceipt = h.job.delivery()
	request.Name = id.name
	return h.update(ctx, id, request)
}

// store stores a result, or begins a sleep, a wait or a call. It completes the request with the delivery and the name.
func (h *history) store(ctx context.Context, id stepID, request wire.QueueStep) (step, error) {
	request.QueueReceipt = h.job.delivery()
	request.Name = id.name
	return h.update(ctx, id, request)
}

// storeItems sends some jobs of a map. It completes the request with the delivery and the name. next is the position of
// the first item that is still missing, or nil.
func (h *history) storeItems(ctx context.Context, id stepID, request wire.QueueMap) (_ step, next *int, _ error) {
	request.QueueReceipt = h.job.delivery()
	request.Name = id.name
	var answer struct {
		Step step
		Next *int
	}
	if err := h.askAfterEvents(ctx, request, &answer); err != nil {
		return step{}, nil, err
	}
	return h.record(id, answer.Step), answer.Next, nil
}

// reopen gives a failed function one more attempt, unless its failure is final.
func (h *history) reopen(ctx context.Context, id stepID) (step, error) {
	known := h.find(id)
	if id.kind != "run" || known.State != "failed" || known.Handled {
		return known, nil
	}
	// The same failure with a higher limit makes the cluster put the step back to waiting.
	return h.fail(ctx, id, wire.QueueFailStep{Reason: known.Reason, Attempts: math.MaxUint32})
}

// handle makes a failure final. It returns a halt if the job has to wait for that.
func (h *history) handle(ctx context.Context, id stepID) (*halt, error) {
	h.handling.Lock()
	defer h.handling.Unlock()
	if h.find(id).Handled {
		return nil, nil
	}
	var answer step
	request := wire.QueueHandleStep{QueueReceipt: h.job.delivery(), Kind: id.kind, Name: id.name}
	if err := h.ask(ctx, request, &answer); err != nil {
		return nil, err
	}
	if !answer.Handled {
		return &halt{why: haltBusy, id: id, wait: fromMs(answer.LeftMs)}, nil
	}
	h.edit(id, func(known *step) { known.Handled = true })
	return nil, nil
}

// ignore lets these steps no longer wake the job.
//
// After an unknown outcome, it gives the job back, because repeating the request would open a race: the repetition
// succeeds, the handler waits for one of the steps again, and only then the first request arrives. The job would sleep
// through the end of that wait. Once the delivery is over, the node refuses the late request.
func (h *history) ignore(ctx context.Context, ids []stepID, abandon bool) error {
	var names []wire.StepName
	for _, id := range ids {
		names = append(names, wire.StepName{Kind: id.kind, Name: id.name})
	}
	for batch := range slices.Chunk(names, batchMax) {
		request := wire.QueueIgnoreSteps{QueueReceipt: h.job.delivery(), Steps: batch, Abandon: present(abandon)}
		err := h.ask(ctx, request, nil)
		if hasOutcome(err, Unknown) {
			return Snooze(0)
		}
		if err != nil {
			return err
		}
	}
	for _, id := range ids {
		h.edit(id, func(known *step) {
			known.Awaited = false
			known.Abandoned = known.Abandoned || abandon
		})
	}
	return nil
}

func (h *history) hasAbandoned(a abandonment) bool {
	return h.find(a.id).Abandoned && (a.count == 1 || h.find(a.marker()).hasOutcome())
}

// abandon stores that the job has gone on without these waits, unless that is stored already.
func (h *history) abandon(ctx context.Context, all []abandonment) error {
	var ids, markers []stepID
	for _, missing := range slices.DeleteFunc(all, h.hasAbandoned) {
		ids = append(ids, missing.id)
		if missing.count > 1 {
			markers = append(markers, missing.marker())
		}
	}
	if err := h.ignore(ctx, ids, true); err != nil {
		return err
	}
	for _, marker := range markers {
		if _, err := h.store(ctx, marker, wire.QueueStep{Result: data("null")}); err != nil {
			return err
		}
	}
	return nil
}
