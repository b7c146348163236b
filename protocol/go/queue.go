package trine

// This file has what an operator does to a queue: count its jobs, pause it, and list and retry its dead jobs.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"strings"
	"time"

	"trine.example/trine/internal/wire"
)

// failedPageSize is the most failed jobs in one answer.
const failedPageSize = 100

// A Queue counts, pauses and retries the jobs of one queue, in all its partitions.
//
// Its calls for dead jobs do not see those that have moved to a dead-letter queue, where they count as waiting. Find
// those with `trine queue search`, and send them back with `trine queue move`. A retry does nothing if a new job holds
// the unique key of the dead one.
type Queue struct {
	client *Client
	name   string
}

// Queue returns the queue of this name. As for a [Task], the empty name stands for "tasks".
func (c *Client) Queue(name string) Queue { return Queue{client: c, name: cmp.Or(name, queueDefault)} }

// Counts has the number of a queue's jobs in each [State].
type Counts struct {
	Waiting, Delayed, Running, Dead int
	// Retrying counts those of the delayed jobs that wait after a failed attempt.
	Retrying int
	// Paused tells whether the queue is paused.
	Paused bool
}

// Counts counts the jobs.
func (q Queue) Counts(ctx context.Context) (Counts, error) {
	var shown struct {
		Ready, Delayed, Retrying, Dead int
		InFlight                       int `json:"in_flight"`
		Flow                           string
	}
	err := q.client.do(ctx, call{request: wire.QueueShow{Queue: q.name}}, &shown)
	return Counts{
		Waiting:  shown.Ready,
		Delayed:  shown.Delayed,
		Running:  shown.InFlight,
		Dead:     shown.Dead,
		Retrying: shown.Retrying,
		Paused:   shown.Flow == "paused",
	}, err
}

// Pause keeps all workers from getting new jobs of the queue. Running jobs go on, and sends are accepted.
func (q Queue) Pause(ctx context.Context) error { return q.setFlow(ctx, "paused") }

// Resume opens a queue that is paused or draining.
func (q Queue) Resume(ctx context.Context) error { return q.setFlow(ctx, "open") }

func (q Queue) setFlow(ctx context.Context, flow string) error {
	var answer struct{ Warning string }
	err := q.client.do(ctx, call{request: wire.QueueSetFlow{Queue: q.name, Flow: flow}}, &answer)
	if answer.Warning != "" {
		// The name may be misspelled.
		q.client.config.Logger.Warn("trine: "+answer.Warning, "queue", q.name)
	}
	return err
}

// FailedOpts selects among the dead jobs. A nil pointer selects all.
type FailedOpts struct {
	// Task is the name of their task.
	Task string
	// Text is a part of their arguments, headers, keys or reasons, in any case.
	Text string
}

// A FailedJob is a job that is dead. [Task.ArgsOf] has its arguments, and [Client.Status] its stack trace.
type FailedJob struct {
	JobRef
	Task string
	// Reason is that of its last failure.
	Reason string
	// DiedAt is zero if the cluster does not know it.
	DiedAt  time.Time
	Headers map[string]string

	body data
}

// foundJob is a job as a search shows it.
type foundJob struct {
	ID           uint64
	Partition    *int
	Task, Unique string
	Headers      map[string]string
	Body         payload
	Failure      struct {
		Reason string
		AtMs   int64 `json:"at_ms"`
	}
}

type foundPage struct {
	Messages []foundJob
	Next     string
}

func (p *foundPage) eachPayload(visit func(*payload)) {
	for i := range p.Messages {
		visit(&p.Messages[i].Body)
	}
}

func (f foundJob) asFailed(queue string) FailedJob {
	job := FailedJob{
		JobRef:  JobRef{Queue: queue, ID: f.ID, Partition: f.Partition, Unique: f.Unique},
		Task:    f.Task,
		Reason:  f.Failure.Reason,
		Headers: f.Headers,
		body:    f.Body.bytes,
	}
	if f.Failure.AtMs != 0 {
		job.DiedAt = time.UnixMilli(f.Failure.AtMs)
	}
	return job
}

// Failed yields the dead jobs, the latest of each partition first. It ends after an error.
func (q Queue) Failed(ctx context.Context, opts *FailedOpts) iter.Seq2[FailedJob, error] {
	return func(yield func(FailedJob, error) bool) {
		o := orZero(opts)
		request := wire.QueueSearch{Queue: q.name, State: "dead", Task: o.Task, Text: o.Text, CountMax: failedPageSize}
		for {
			var page foundPage
			if err := q.client.do(ctx, call{request: request}, &page); err != nil {
				yield(FailedJob{}, err)
				return
			}
			for _, found := range page.Messages {
				if !yield(found.asFailed(q.name), nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			request.After = page.Next
		}
	}
}

// ArgsOf returns the arguments of a failed job of this task. It ignores unknown fields.
func (t Task[A, R]) ArgsOf(job FailedJob) (args A, err error) {
	var body envelope
	if json.Unmarshal(job.body, &body) != nil || body.Task != t.Name {
		return args, invalid("job %d is not of the task %q; select its jobs with FailedOpts.Task", job.ID, t.Name)
	}
	return unpack[A](body, ignoreUnknownFields)
}

// RetryFailed gives fresh attempts to the dead jobs, and returns their number. A job that dies during the call stays dead.
func (q Queue) RetryFailed(ctx context.Context, opts *FailedOpts) (int, error) {
	o := orZero(opts)
	return q.client.retry(ctx, wire.QueueRetry{Queue: q.name, State: "dead", Task: o.Task, Text: o.Text})
}

// Retry gives fresh attempts to one dead job, and returns [ErrNoSuchJob] if there is no such job to retry.
func (c *Client) Retry(ctx context.Context, job Ref) error {
	ref, err := c.withID(ctx, job.ref(), "Retry")
	if err != nil {
		return err
	}
	queue := ref.Queue
	if ref.Partition != nil {
		queue, _, _ = strings.Cut(queue, "#")
		queue = fmt.Sprintf("%s#%d", queue, *ref.Partition)
	} else if _, err := c.Status(ctx, ref); err != nil {
		// This refuses an id without its partition, for which the retry would take a job of each partition.
		return err
	}
	retried, err := c.retry(ctx, wire.QueueRetry{Queue: queue, State: "dead", IDs: []uint64{ref.ID}})
	if err == nil && retried == 0 {
		detail := fmt.Sprintf("job %d of queue %q is not dead, or cannot be retried", ref.ID, queue)
		return &Error{Code: ErrNoSuchJob, Detail: detail, Outcome: Refused}
	}
	return err
}

func (c *Client) retry(ctx context.Context, request wire.QueueRetry) (retried int, err error) {
	for {
		var answer struct {
			Messages int
			Next     string
		}
		// A repetition would retry the jobs again that have died since.
		err := c.do(ctx, call{request: request, once: true}, &answer)
		retried += answer.Messages
		if err != nil || answer.Next == "" {
			return retried, err
		}
		request.AsOf = answer.Next
	}
}
