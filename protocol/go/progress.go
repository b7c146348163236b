package trine

// This file saves and loads the progress of a running job. If an attempt has loaded its progress, a later one would too,
// and go on from there. So its saves are bookmarks: they tell the node which events no later attempt will emit again.

import (
	"context"

	"trine.example/trine/internal/wire"
)

// SaveProgress stores a value for [Status.Progress] and for later attempts, unless the job is lost. The value ends with
// the job.
//
// Once this attempt has called [JobInfo.LoadProgress], each save is a bookmark in the job's stream. It waits until the
// events of [Emit] are stored, and no [EventRestart] voids those that the same part of the job has emitted before it.
// Like Emit, it learns that part from its context, so inside a step give it the step's own.
func (j *JobInfo) SaveProgress(ctx context.Context, progress any) error {
	if err := j.checkWorker("SaveProgress"); err != nil {
		return err
	}
	text, err := encode(progress)
	if err != nil {
		return err
	}
	a := j.attempt
	// By the number, the node recognizes a try that arrives after a later save.
	request := wire.QueueProgress{QueueReceipt: j.delivery(), Progress: text, Number: a.progressSaves.Add(1)}
	if a.hasLoadedProgress.Load() {
		request.Step = a.bookmarkedPart(ctx)
		if err := a.events.flush(ctx); err != nil {
			return err
		}
	}
	return j.client.do(ctx, call{request: request}, nil)
}

// LoadProgress reads the value that any attempt has saved last into a pointer. Without one, nothing changes.
// Like [Client.Status], it needs the permission queue:look.
func (j *JobInfo) LoadProgress(ctx context.Context, progress any) error {
	if err := j.checkWorker("LoadProgress"); err != nil {
		return err
	}
	status, err := j.client.Status(ctx, j)
	if err != nil {
		return err
	}
	j.attempt.hasLoadedProgress.Store(true)
	if status.Progress == nil {
		return nil
	}
	return decodeInto(status.Progress, progress, ignoreUnknownFields)
}

// bookmarkedPart returns the step that an event would have under this context, or nil if Emit would not send one now.
func (a *attempt) bookmarkedPart(ctx context.Context) *string {
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b == nil || b.attempt != a {
		return nil
	}
	if running, isInStep := ctx.Value(stepKey{}).(runningStep); isInStep {
		return &running.name
	}
	if b.checkMayEmit(ctx) != nil {
		return nil
	}
	p := &b.position
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if b.holdsEventsLocked() {
		return nil
	}
	// Events that were held earlier belong before the bookmark. The flush returns any error.
	_ = a.events.add(p.takeHeldLocked()...)
	return present(p.after)
}
