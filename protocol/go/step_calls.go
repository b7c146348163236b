package trine

// This file decides whether a call waits briefly for its result. If the node has that in time, the handler goes on
// without a replay. Otherwise the job is suspended, as at a sleep.

import (
	"context"
	"time"

	"trine.example/trine/internal/wire"
)

// callWaitMax is the longest time for which a node lets a call wait.
const callWaitMax = time.Second

// mayWaitFor tells whether a call to this queue may keep the job's slot for a moment.
func (b *branch) mayWaitFor(queue string) bool {
	a := b.attempt
	if !b.isRoot() || a.in.taking.Err() != nil {
		return false
	}
	// The called job may need the very slot that its caller has.
	if own := a.in.intakes[queue]; own != nil && !own.hasFreeSlot() {
		return false
	}
	// The timeout applies to each run, but the deadline of a context cannot be extended. So a call ends the run once
	// its wait could leave less than half of that time.
	deadline, hasTimeout := a.ctx.Deadline()
	return !hasTimeout || time.Until(deadline)-callWaitMax >= a.handler.timeout/2
}

// storeCall begins a call, or asks about one that an earlier run has begun.
func (b *branch) storeCall(ctx context.Context, id stepID, called wire.CallStep) (step, error) {
	called.MayWait = b.mayWaitFor(called.Queue)
	stored, err := b.store(ctx, id, wire.QueueStep{Call: &called})
	if called.MayWait && stored.hasOutcome() {
		b.attempt.hasWaitedForCall.Store(true)
	}
	return stored, err
}
