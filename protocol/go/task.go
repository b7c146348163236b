package trine

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"
)

const (
	// batchMax is the most messages or receipts in one request.
	batchMax = 256
	// batchBytesMax leaves a batch room for the traces that the node adds, below the node's limit of 1.5 MiB.
	batchBytesMax = 1 << 20
)

// A Task describes a kind of job with arguments A and a result R, for its senders and its workers.
//
// A struct is the arguments by name, an array is those by position, and any other type is one argument.
// Use struct{} for no arguments or no result.
type Task[A, R any] struct {
	// Name is how a worker in any language finds the handler.
	Name string
	// Queue is by default "tasks".
	Queue string
	// MaxAttempts and BackOff are by default those of the queue, or else 10 attempts with waits from 1 s to 10 min.
	MaxAttempts int
	BackOff     BackOff
	// Timeout ends the context of an attempt; by default never.
	Timeout time.Duration
	// Keep is how long the result stays; by default none is stored.
	Keep time.Duration
	// Unique makes the default of [SendOpts.Unique] from the arguments.
	Unique func(A) string
}

// A BackOff is the wait after a failure. It starts at First and doubles up to Max. Without Max, it is always First.
type BackOff struct{ First, Max time.Duration }

func (b BackOff) fields() fields {
	if b.Max != 0 {
		// The jitter keeps jobs that have failed together from coming back together.
		return fields{"exponential": fields{"first_ms": ms(b.First), "max_ms": ms(b.Max), "jitter_percent": 20}}
	}
	if b.First != 0 {
		return fields{"fixed_ms": ms(b.First)}
	}
	return nil
}

// SendOpts has the options of a job. A nil pointer stands for the defaults.
type SendOpts struct {
	// Delay and At put the first attempt off.
	Delay time.Duration
	At    time.Time
	// TTL drops a job that has not started within this time.
	TTL time.Duration
	// Priority is 0 to 31; higher ones start first.
	Priority int
	// Key makes the jobs that share it run in order, one at a time.
	Key string
	// Tenant is whose share the job counts for in a fair queue.
	Tenant string
	// Unique is a key that only one unfinished job has. With Replace, this job replaces one that waits.
	// With Again, this job runs after one that has begun, and is not dropped.
	Unique         string
	Replace, Again bool
	// DedupID drops a later job with the same id within the queue's window. The default is random.
	DedupID string
	// MaxAttempts and BackOff override those of the task.
	MaxAttempts int
	BackOff     BackOff
	// Headers reach the handler as [JobInfo.Headers].
	Headers map[string]string
	// If is a lock or a job that must still be the sender's.
	If Guard
}

// Sent tells what has become of a send.
type Sent struct {
	JobRef
	// Duplicate means that the job is an earlier one with the same unique key or DedupID. After a lost answer, that
	// can be the job of this very call.
	Duplicate bool
}

func (t Task[A, R]) queue() string { return cmp.Or(t.Queue, "tasks") }

// message returns what a send, a batch, a call and a schedule have in common.
func (t Task[A, R]) message(args A, o SendOpts) (fields, error) {
	body, err := pack(t.Name, args)
	if err != nil {
		return nil, err
	}
	message := fields{"body": body}.with(fields{
		"delay_ms":       ms(max(o.Delay, 0)),
		"at_ms":          unixMs(o.At),
		"ttl_ms":         ms(o.TTL),
		"priority":       o.Priority,
		"key":            o.Key,
		"tenant":         o.Tenant,
		"dedup_id":       o.DedupID,
		"headers":        o.Headers,
		"max_deliveries": cmp.Or(o.MaxAttempts, t.MaxAttempts),
		"back_off":       cmp.Or(o.BackOff, t.BackOff).fields(),
	})
	return message, message.check()
}

// Send stores a job on a majority of the nodes. A lost answer does not double the job.
func (t Task[A, R]) Send(ctx context.Context, c *Client, args A, opts *SendOpts) (Sent, error) {
	o := orZero(opts)
	request, err := t.message(args, o)
	if err != nil {
		return Sent{}, err
	}
	if o.Unique == "" && t.Unique != nil {
		o.Unique = t.Unique(args)
	}
	if o.Unique != "" {
		request["unique"] = fields{"key": o.Unique}.with(fields{"replace": o.Replace, "again": o.Again})
	} else if o.Replace || o.Again {
		return Sent{}, invalid("Replace and Again need a unique key: set Unique")
	}
	request = request.under(o.If).with(fields{
		"queue":   t.queue(),
		"keep_ms": ms(t.Keep),
		// With an id, a repeated request cannot double the job.
		"dedup_id": cmp.Or(o.DedupID, rand.Text()),
	})
	sent := Sent{JobRef: JobRef{Queue: t.queue()}}
	err = c.do(ctx, call{route: "queue/send", request: request}, &sent)

	isPartitionRandom := o.Key == "" && o.DedupID == "" && o.Unique == ""
	if errors.Is(err, Code("NotColocated")) && isPartitionRandom {
		partition := t.partitionWith(o.If)
		request["queue"] = fmt.Sprintf("%s#%d", t.queue(), partition)
		sent.Partition = &partition
		// With keep_ms, a partition may refuse the id of another one. The worker stores the result anyway, as for a batch.
		delete(request, "keep_ms")
		err = c.do(ctx, call{route: "queue/send", request: request}, &sent)
	}
	if o.DedupID == "" && o.Unique == "" {
		// The job can be a duplicate only of a try whose answer was lost.
		sent.Duplicate = false
	}
	return sent, err
}

// partitionWith returns the partition that is sure to be in the group of a guard: that of a guarding job of the same
// queue, or else the first. A queue without partitions is in the same group as its "#0", which is refused too.
func (t Task[A, R]) partitionWith(guard Guard) int {
	job, isJob := guard.(Ref)
	if isJob && job.ref().Queue == t.queue() {
		return orZero(job.ref().Partition)
	}
	return 0
}

// SendMany sends a job for each of the arguments, in batches unless the jobs are unique. Nothing is sent if an
// argument has no form in JSON. After another error, the jobs whose ID is not 0 are stored, and others may be.
// [SendOpts.DedupID] gets each job's position as a suffix, so that a repeated call stores only the missing jobs.
func (t Task[A, R]) SendMany(ctx context.Context, c *Client, args []A, opts *SendOpts) ([]Sent, error) {
	o := orZero(opts)
	prefix := cmp.Or(o.DedupID, rand.Text())
	messages := make([]fields, len(args))
	for i := range args {
		message, err := t.message(args[i], o)
		if err != nil {
			return nil, err
		}
		message["dedup_id"] = fmt.Sprintf("%s:%d", prefix, i)
		messages[i] = message
	}
	sent := make([]Sent, len(args))

	// A batch has no unique keys and no guard.
	needsSingleSends := t.Unique != nil || o.Unique != "" || o.Replace || o.Again || o.If != nil
	if needsSingleSends {
		for i := range args {
			own := o
			if o.DedupID != "" {
				own.DedupID = messages[i]["dedup_id"].(string)
			}
			var err error
			sent[i], err = t.Send(ctx, c, args[i], &own)
			if err != nil {
				return sent, err
			}
		}
		return sent, nil
	}

	for start := 0; start < len(messages); {
		end := start + batchSize(messages[start:], o.Headers)
		if err := t.sendBatch(ctx, c, messages[start:end], o, sent[start:]); err != nil {
			return sent, err
		}
		start = end
	}
	return sent, nil
}

// batchSize returns how many of the first messages fit into a batch. The first one always counts, however large.
func batchSize(messages []fields, headers map[string]string) int {
	headerBytes := len(fmt.Sprint(headers))
	countMax := min(len(messages), batchMax)
	bytes := 0
	for i, message := range messages[:countMax] {
		bytes += len(message["body"].(data)) + headerBytes
		if bytes > batchBytesMax && i > 0 {
			return i
		}
	}
	return countMax
}

// sendBatch fills in sent for the messages that are stored, and returns the first error.
func (t Task[A, R]) sendBatch(ctx context.Context, c *Client, messages []fields, o SendOpts, sent []Sent) error {
	var answer batchAnswer
	batch := fields{"queue": t.queue(), "messages": messages}
	err := c.do(ctx, call{route: "queue/send-batch", request: batch}, &answer)
	for i, result := range answer.Results {
		if result.Error != nil {
			if err != nil {
				// After an error, only the messages that the batch has stored are of interest.
				continue
			}
			// A message fails alone if its partition has no leader. A send of its own goes on trying.
			request := messages[i].with(fields{"queue": t.queue()})
			err = c.do(ctx, call{route: "queue/send", request: request}, &result.Sent)
		}
		sent[i] = result.Sent
		sent[i].Queue = t.queue()
		sent[i].Duplicate = result.Sent.Duplicate && o.DedupID != ""
	}
	return err
}

type batchAnswer struct {
	Results []struct {
		Sent  Sent
		Error *Error
	}
	Messages []delivery
}

// Result waits for the end of a job, through any outage. The error is a [JobError] if the job has no result.
func (t Task[A, R]) Result(ctx context.Context, c *Client, job Ref) (result R, err error) {
	ref := job.ref()
	for {
		request := ref.fields().with(fields{"wait_ms": ms(longPoll)})
		poll := call{route: "queue/result", request: request, wait: longPoll, retryForever: true}
		status, err := c.status(ctx, poll, ref)
		switch {
		case err != nil:
			return result, err
		case status.State == StateDone && status.Result != nil:
			return decode[R](status.Result, "the result")
		case status.State != StateWaiting && status.State != StateDelayed && status.State != StateRunning:
			return result, &JobError{status}
		}
		// A job gives its unique key up at its end.
		ref = status.JobRef
	}
}

// ScheduleOpts has the fire times of a schedule, and the options of its jobs.
type ScheduleOpts struct {
	// Cron is an expression such as "0 3 * * *", in the time zone Zone; by default UTC.
	Cron, Zone string
	// Every is in place of Cron: each multiple of this time since 1970.
	Every time.Duration
	// Start and End bound the fire times, and Jitter puts each off by up to this time.
	Start, End time.Time
	Jitter     time.Duration
	// SkipIfUnfinished skips a fire time while the last job is unfinished.
	SkipIfUnfinished bool
	// Priority, Key and Tenant are those of [SendOpts].
	Priority    int
	Key, Tenant string
}

// Schedule makes the cluster send the task at recurring times. It replaces the schedule of that name, so a program may
// call it at each start.
func (t Task[A, R]) Schedule(ctx context.Context, c *Client, name string, args A, o ScheduleOpts) error {
	message, err := t.message(args, SendOpts{Priority: o.Priority, Key: o.Key, Tenant: o.Tenant})
	if err != nil {
		return err
	}
	// A put moves the schedule of the same name and source out of any other queue.
	request := fields{"schedule": name, "source": t.Name, "queue": t.queue(), "message": message}.with(fields{
		"cron":               o.Cron,
		"zone":               o.Zone,
		"every_ms":           ms(o.Every),
		"skip_if_unfinished": o.SkipIfUnfinished,
		"keep_ms":            ms(t.Keep),
		"start_ms":           unixMs(o.Start),
		"end_ms":             unixMs(o.End),
		"jitter_ms":          ms(o.Jitter),
	})
	return c.do(ctx, call{route: "schedule/put", request: request}, nil)
}

// Unschedule deletes a schedule of the task's queue, if there is one.
func (t Task[A, R]) Unschedule(ctx context.Context, c *Client, name string) error {
	err := c.do(ctx, call{route: "schedule/delete", request: fields{"schedule": name, "queue": t.queue()}}, nil)
	if errors.Is(err, Code("NoSuchSchedule")) {
		return nil
	}
	return err
}
