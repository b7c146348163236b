package trine

// This file sends jobs, alone or in batches. Each job has a deduplication id, its own or one from dedup.go, so any
// request here is safe to repeat.

import (
	"context"
	"errors"
	"fmt"

	"trine.example/trine/internal/wire"
)

const (
	// batchMax is the most messages or receipts in one request.
	batchMax = 256
	// batchBytesMax bounds the request of a batch, well below the 1 MiB that nginx takes by default.
	batchBytesMax = 512 << 10
	// madeUpIDBytes is the room for the dedup_id that a message gets only when its batch is sent.
	madeUpIDBytes = 96
)

// Send stores a job on a majority of the nodes. A lost answer does not double the job.
func (t Task[A, R]) Send(ctx context.Context, c *Client, args A, opts *SendOpts) (_ Sent, err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	return t.send(ctx, c, args, orZero(opts))
}

func (t Task[A, R]) send(ctx context.Context, c *Client, args A, o SendOpts) (Sent, error) {
	request, err := t.sendRequest(args, o)
	if err != nil {
		return Sent{}, err
	}
	request.IfToken, request.IfDelivery, err = conditionOf(o.If)
	if err != nil {
		return Sent{}, err
	}
	if o.DedupID == "" {
		ids, end := c.dedup.begin(t.queue(), 1)
		defer end()
		request.DedupID = ids[0]
	}
	isUnique := request.Unique != nil
	sent := Sent{JobRef: JobRef{Queue: t.queue()}}
	err = c.do(ctx, call{request: request}, &sent)

	isPartitionRandom := o.Key == "" && o.DedupID == "" && !isUnique
	if errors.Is(err, Code("NotColocated")) && isPartitionRandom {
		// The made-up id has chosen a partition outside the Raft group of the guard. Any partition will do for this job,
		// so name one in that group.
		partition := t.partitionWith(o.If)
		request.Queue = fmt.Sprintf("%s#%d", t.queue(), partition)
		sent.Partition = &partition
		// With keep_ms, this partition may refuse a deduplication id that belongs to another one. The worker stores the
		// result anyway, because it knows the task's Keep.
		request.KeepMs = 0
		err = c.do(ctx, call{request: request}, &sent)
	}
	if o.DedupID == "" && !isUnique {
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
// Jobs with [SendOpts.If] are sent one by one too.
func (t Task[A, R]) SendMany(ctx context.Context, c *Client, args []A, opts *SendOpts) (_ []Sent, err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	o := orZero(opts)
	messages := make([]wire.Message, len(args))
	for i := range args {
		message, err := t.message(args[i], o.at(i))
		if err != nil {
			return nil, err
		}
		messages[i] = message
	}
	sent := make([]Sent, len(args))

	// A batch has no unique keys and no guard.
	needsSingleSends := t.Unique != nil || o.Unique != "" || o.Replace || o.Again || o.If != nil
	if needsSingleSends {
		for i := range args {
			sent[i], err = t.send(ctx, c, args[i], o.at(i))
			if err != nil {
				return sent, err
			}
		}
		return sent, nil
	}

	for start := 0; start < len(messages); {
		end := start + batchSize(t.queue(), messages[start:])
		if err := t.sendBatch(ctx, c, messages[start:end], o, sent[start:]); err != nil {
			return sent, err
		}
		start = end
	}
	return sent, nil
}

// batchSize returns how many of the first messages fit into a batch. The first one always counts, however large.
func batchSize(queue string, messages []wire.Message) int {
	// The messages differ only in their bodies and ids. Whatever has no form in JSON fails when it is sent.
	options := messages[0]
	options.Body = nil
	optionsText, _ := marshal(options)
	emptyBatch, _ := marshal(wire.QueueSendBatch{Queue: queue, Messages: []wire.Message{}})

	countMax := min(len(messages), batchMax)
	bytes := len(emptyBatch)
	for i, message := range messages[:countMax] {
		bodyBytes, _ := message.Body.Measure()
		bytes += bodyBytes + len(optionsText) + madeUpIDBytes
		if bytes > batchBytesMax && i > 0 {
			return i
		}
	}
	return countMax
}

// sendBatch fills in sent for the messages that are stored, and returns the first error.
func (t Task[A, R]) sendBatch(ctx context.Context, c *Client, messages []wire.Message, o SendOpts, sent []Sent) error {
	if o.DedupID == "" {
		ids, end := c.dedup.begin(t.queue(), len(messages))
		defer end()
		for i := range messages {
			messages[i].DedupID = ids[i]
		}
	}
	var answer batchAnswer
	batch := wire.QueueSendBatch{Queue: t.queue(), Messages: messages}
	err := c.do(ctx, call{request: batch}, &answer)
	for i, result := range answer.Results {
		if result.Error != nil {
			if err != nil {
				// After an error, only the messages that the batch has stored are of interest.
				continue
			}
			// A message fails alone if its partition has no leader. A send of its own goes on trying.
			request := wire.QueueSend{Queue: t.queue(), Message: messages[i]}
			err = c.do(ctx, call{request: request}, &result.Sent)
		}
		sent[i] = result.Sent
		sent[i].Queue = t.queue()
		sent[i].Duplicate = result.Sent.Duplicate && o.DedupID != ""
	}
	return err
}

// A batchAnswer has the members of the answers to a batch of sends, a batch of acknowledgements, and a receive.
type batchAnswer struct {
	Results []struct {
		Sent  Sent
		Error *Error
	}
	Messages []delivery
}
