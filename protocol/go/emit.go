package trine

// This file gives each event of a job the name of the part of the job that emits it, and keeps a replay from emitting
// again. event_buffer.go sends the events.
//
// Code outside steps runs again in each replay. While stored steps lie ahead, an earlier run has probably been here, so
// the branch holds its events back. Its next step settles that: a stored one drops them, and a new one sends them.

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"trine.example/trine/internal/wire"
)

// Emit adds a value to the stream of the running job, which [Task.Events] follows. Give it the context of the handler, of
// a branch or of a step. Unlike a step, it works inside a step and from any goroutine. The value's JSON may have 1 MiB.
//
// Emit returns without waiting for the cluster, unless 4 MiB or 4,096 events are waiting to be sent. The events are
// stored before the job's next step is, and before the attempt ends. If the cluster refuses them, the attempt fails.
//
// A replay does not repeat the events of earlier runs. If a part of the job does run again, such as a function that has
// failed, readers get an [EventRestart] first.
func Emit(ctx context.Context, value any) error {
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b == nil {
		return invalid("Emit needs the context that a worker gives to a handler; in a test, use trinetest.Run")
	}
	text, err := encode(value)
	if err != nil {
		return err
	}
	if len(text) > eventBytesMax {
		return tooLarge("the JSON of an event has %d bytes, and the limit is %d: emit it in parts", len(text), eventBytesMax)
	}
	events := &b.attempt.events
	if err := cmp.Or(b.interruption(ctx), events.awaitRoom(ctx)); err != nil {
		return err
	}
	if running, isInStep := ctx.Value(stepKey{}).(runningStep); isInStep {
		return events.add(wire.NewEvent{Step: running.name, Value: text})
	}
	if err := b.checkMayEmit(ctx); err != nil {
		return err
	}
	return b.emitOutsideStep(text)
}

// checkMayEmit keeps a handler that ignores the error of a step from telling readers that it has got past that step.
func (b *branch) checkMayEmit(ctx context.Context) error {
	if errors.Is(context.Cause(ctx), ErrSuspended) {
		return ErrSuspended
	}
	return b.attempt.steps.currentVerdict()
}

// A position is where a branch is between its steps. Any goroutine may emit, so it has a mutex.
type position struct {
	mutex sync.Mutex
	// after names the events here, as "after STEP". It is empty before the first step.
	after     string
	held      []wire.NewEvent
	heldBytes int
	// hasOverflowed is set once the branch has sent its held events, because they were too many. That has restarted
	// this part of the stream, so the rest has to follow.
	hasOverflowed bool
}

func (b *branch) emitOutsideStep(text []byte) error {
	p := &b.position
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.held = append(p.held, wire.NewEvent{Step: p.after, Value: text})
	p.heldBytes += len(text)
	p.hasOverflowed = p.hasOverflowed || isBufferFull(len(p.held), p.heldBytes)
	if b.holdsEventsLocked() {
		return nil
	}
	return b.attempt.events.add(p.takeHeldLocked()...)
}

// holdsEventsLocked tells whether the branch holds back its events outside steps. It needs the mutex of the position.
func (b *branch) holdsEventsLocked() bool {
	// Before the first step, the history may not be loaded. The node leaves out the replayed events of that part.
	return b.position.after != "" && !b.position.hasOverflowed && !b.attempt.steps.history.remaining.isEmpty()
}

func (p *position) takeHeld() []wire.NewEvent {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.hasOverflowed = false
	return p.takeHeldLocked()
}

func (p *position) takeHeldLocked() []wire.NewEvent {
	held := p.held
	p.held, p.heldBytes = nil, 0
	return held
}

func (p *position) name() string {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.after
}

// pass notes that the branch has got the outcome of a step.
func (p *position) pass(id stepID) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.after = "after " + id.name
}

// join goes on from where a child has ended, unless that has passed no step. forkedAt is the name of its start.
func (p *position) join(child *position, forkedAt string) {
	after := child.name()
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if after != forkedAt {
		p.after = after
	}
}

// adoptHeld takes over the held events of a child that has ended.
func (p *position) adoptHeld(child *position) {
	held := child.takeHeld()
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, event := range held {
		p.held = append(p.held, event)
		p.heldBytes += len(event.Value)
	}
}

// reach notes that the branch has come to a step, which settles the events that it holds.
func (b *branch) reach(id stepID, act action) {
	history := b.attempt.steps.history
	if isReplayed := history.remaining.reach(id); isReplayed {
		b.dropHeld()
	} else if history.find(id).isNew() && !act.isOfReplay {
		b.sendHeld()
	}
}

// dropHeld forgets the held events of the branch, and those that the branches around it have emitted before it began.
func (b *branch) dropHeld() {
	for ; b != nil; b = b.parent {
		b.position.takeHeld()
	}
}

// sendHeld sends the same events, the oldest first.
func (b *branch) sendHeld() {
	if b.parent != nil {
		b.parent.sendHeld()
	}
	p := &b.position
	// The mutex keeps a sibling's events from overtaking those of the parent.
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.hasOverflowed = false
	// The next flush returns the same error.
	_ = b.attempt.events.add(p.takeHeldLocked()...)
}
