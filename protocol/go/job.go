package trine

// This file has the two views of a job: from outside, where a client looks it up, cancels it or signals it, and from
// inside its handler.

import (
	"context"
	"encoding/json"
	"errors"

	"trine.example/trine/internal/wire"
)

// A JobRef names a job by its ID, or else by a unique key. A key names its unfinished holder, or else the newest job
// with it that is dead or has moved.
type JobRef struct {
	Queue string
	ID    uint64
	// Partition is nil unless the queue has partitions.
	Partition *int
	Unique    string
}

// A Ref is a [JobRef], or anything that has one: a [Sent], a [Status] or a [Job].
type Ref interface{ ref() JobRef }

func (r JobRef) ref() JobRef { return r }

func (r JobRef) toWire() wire.JobRequest {
	job := wire.WhichJob{ID: present(r.ID)}
	if r.ID == 0 && r.Unique != "" {
		job = wire.WhichJob{Unique: r.Unique}
	}
	return wire.JobRequest{Queue: r.Queue, Job: job, Partition: r.Partition}
}

// A State says where a job is.
type State string

const (
	StateWaiting   State = "waiting"
	StateDelayed   State = "delayed"
	StateRunning   State = "running"
	StateDead      State = "dead"
	StateDone      State = "done"
	StateCancelled State = "cancelled"
	StateReplaced  State = "replaced"
	StateRemoved   State = "removed"
	StateGone      State = "gone" // The job never existed, or its end is not remembered.
)

func (s State) hasEnded() bool { return s != StateWaiting && s != StateDelayed && s != StateRunning }

// A Status is what the cluster knows of a job.
type Status struct {
	JobRef
	State State
	// Summary says why, for a person.
	Summary string
	// Reason and Traceback are those of a dead job's last failure.
	Reason, Traceback string
	// Progress and Result are nil if the job has none.
	Progress, Result json.RawMessage
}

// Status returns what the cluster knows of a job.
func (c *Client) Status(ctx context.Context, job Ref) (Status, error) {
	return c.status(ctx, call{request: wire.QueueState{JobRequest: job.ref().toWire()}}, job.ref())
}

type statusAnswer struct {
	Status
	Progress, Result payload
	Message          struct{ Dead struct{ Note string } }
}

func (a *statusAnswer) eachPayload(visit func(*payload)) {
	visit(&a.Progress)
	visit(&a.Result)
}

func (c *Client) status(ctx context.Context, call call, ref JobRef) (Status, error) {
	var answer statusAnswer
	answer.Queue = ref.Queue
	answer.Unique = ref.Unique
	err := c.do(ctx, call, &answer)
	status := answer.Status
	status.Reason = answer.Message.Dead.Note
	status.Progress = answer.Progress.bytes
	status.Result = answer.Result.bytes
	return status, err
}

// withID looks up a job that is named by its unique key. method names the caller in an error.
func (c *Client) withID(ctx context.Context, ref JobRef, method string) (JobRef, error) {
	if ref.ID != 0 {
		return ref, nil
	}
	if ref.Unique == "" {
		return ref, invalid("%s needs the ID or the unique key of a job", method)
	}
	status, err := c.Status(ctx, ref)
	if err == nil && status.ID == 0 {
		err = &Error{Code: ErrNoSuchJob, Detail: status.Summary, Outcome: Refused}
	}
	return status.JobRef, err
}

// Cancel removes a job in any state, also one that has moved to another queue, and returns [ErrNoSuchJob] if the job
// is gone. The context of a running job ends within about 2 s.
//
// The cluster also cancels the jobs of its [Task.Call] and [Task.Map], and theirs, except for [SendOpts.Detached].
func (c *Client) Cancel(ctx context.Context, job Ref) error {
	ref := job.ref()
	// A cancel by the unique key is not repeated: the first try may have freed the key, and a new job may hold it by now.
	cancel := call{request: wire.QueueCancel{JobRequest: ref.toWire()}, once: ref.ID == 0}
	err := c.do(ctx, cancel, nil)
	// The job may be cancelled already, perhaps by an earlier try of this call.
	var e *Error
	if errors.As(err, &e) && e.Code == ErrNoSuchJob && e.Hint == string(StateCancelled) {
		return nil
	}
	return err
}

// Signal gives a value to the [Wait] of this name, which may come later. The first signal of a name counts.
// Late means that the wait had timed out.
func (c *Client) Signal(ctx context.Context, job Ref, name string, value any) (late bool, err error) {
	text, err := encode(value)
	if err != nil {
		return false, err
	}
	var answer struct{ Late bool }
	ref := job.ref()
	request := wire.QueueSignal{JobRequest: ref.toWire(), Name: name, Value: text}
	// A signal by the unique key is not repeated: the first try may have let the job end, and a new one may hold the key.
	err = c.do(ctx, call{request: request, once: ref.ID == 0}, &answer)
	return answer.Late, err
}

// A Job is one attempt of a task, as its handler sees it.
type Job[A any] struct {
	*JobInfo
	Args A
}

// JobInfo is the part of a [Job] that all tasks have in common.
type JobInfo struct {
	JobRef
	Task string
	// Attempt counts from 1.
	Attempt int
	// MaxAttempts is the limit that applies to this job, whether from the job, its queue, its task or the default.
	MaxAttempts int
	// Token is greater than that of all earlier attempts. Pass it to a resource that must refuse a late worker.
	Token   uint64
	Headers map[string]string

	client  *Client
	receipt string
	attempt *attempt
}

// IsLastAttempt tells whether the job is dead if this attempt fails.
func (j *JobInfo) IsLastAttempt() bool {
	if j != nil && j.attempt != nil {
		return j.attempt.steps.isLastAttempt(j.beganAsLastAttempt())
	}
	return j.beganAsLastAttempt()
}

func (j *JobInfo) beganAsLastAttempt() bool {
	return j != nil && j.MaxAttempts > 0 && j.Attempt >= j.MaxAttempts
}

// checkWorker refuses a job that a test has built, for which the cluster has no place to store anything.
func (j *JobInfo) checkWorker(method string) error {
	if j == nil || j.client == nil {
		return invalid("%s needs a job that a worker has delivered; in a test, use trinetest.Run", method)
	}
	return nil
}

func (j *JobInfo) delivery() wire.QueueReceipt {
	return wire.QueueReceipt{Queue: j.Queue, Receipt: j.receipt}
}

func (j *JobInfo) condition() (*wire.LockToken, *wire.QueueReceipt) {
	return nil, present(j.delivery())
}
