package trine

// This file sends jobs, alone or in batches. Each job has a deduplication id, its own or one from dedup.go, so any
// request here is safe to repeat. join.go puts concurrent sends into batches.

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"trine.example/trine/internal/wire"
)

// messageOwnBytes is the most that the names and numbers of a message take in a request.
const messageOwnBytes = 512

// Send stores a job on a majority of the nodes. A lost answer does not double the job. Concurrent sends to one queue
// share requests, unless they have [SendOpts.If]. Each still has its own outcome and context.
func (t Task[A, R]) Send(ctx context.Context, c *Client, args A, opts *SendOpts) (_ Sent, err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	o := orZero(opts)
	request, err := t.sendRequest(args, o)
	if err != nil {
		return Sent{}, err
	}
	if o.If != nil {
		return t.sendGuarded(ctx, c, request, o.If)
	}
	return c.sendJoined(ctx, request)
}

func (c *Client) sendJoined(ctx context.Context, request wire.QueueSend) (Sent, error) {
	// A batch may be written after this call has returned, when the map is the caller's again.
	request.Headers = c.addTrace(ctx, maps.Clone(request.Headers))
	message := inBatch(request)
	m := c.sends.enter(ctx, request.Queue, &message, jobBytes(&message))
	defer m.end()
	served, earlier, err := m.await(ctx)
	switch {
	case err != nil:
		return Sent{}, err
	case served != nil:
		return asSentBy(&request, served.Sent), nil
	case m.isSent:
		return c.sendAlone(ctx, request, m.batch.ids.at(m.position), earlier)
	}
	ids := c.dedup.begin(request.Queue, 1)
	defer ids.end()
	return c.sendAlone(ctx, request, ids.at(0), earlier)
}

// sendAlone uses the made-up id unless the job has its own.
func (c *Client) sendAlone(ctx context.Context, request wire.QueueSend, madeUpID string, earlier *earlierTry) (Sent, error) {
	withID := request
	if withID.DedupID == "" {
		withID.DedupID = madeUpID
	}
	var sent Sent
	err := c.do(ctx, call{request: withID, earlier: earlier}, &sent)
	return asSentBy(&request, sent), err
}

// asSentBy completes a node's answer.
func asSentBy(request *wire.QueueSend, sent Sent) Sent {
	sent.Queue = request.Queue
	if request.DedupID == "" && request.Unique == nil {
		// The job can be a duplicate only of a try whose answer was lost.
		sent.Duplicate = false
	}
	return sent
}

func (t Task[A, R]) sendGuarded(ctx context.Context, c *Client, request wire.QueueSend, guard Guard) (sent Sent, err error) {
	request.IfToken, request.IfDelivery, err = conditionOf(guard)
	if err != nil {
		return Sent{}, err
	}
	request.Headers = c.addTrace(ctx, request.Headers)
	ids := c.dedup.begin(t.queue(), 1)
	defer ids.end()
	sent, err = c.sendAlone(ctx, request, ids.at(0), nil)

	isPartitionRandom := request.Key == "" && request.DedupID == "" && request.Unique == nil
	if errors.Is(err, Code("NotColocated")) && isPartitionRandom {
		// The made-up id has chosen a partition outside the Raft group of the guard. Any partition will do for this job,
		// so name one in that group.
		partition := t.partitionWith(guard)
		request.Queue = fmt.Sprintf("%s#%d", t.queue(), partition)
		// With keep_ms, this partition may refuse a deduplication id that belongs to another one. The worker stores the
		// result anyway, because it knows the task's Keep.
		request.KeepMs = 0
		sent, err = c.sendAlone(ctx, request, ids.at(0), nil)
		sent.Queue, sent.Partition = t.queue(), &partition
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

// SendMany sends a job for each of the arguments, in batches, one after the other. Nothing is sent if an
// argument has no form in JSON. After another error, the jobs whose ID is not 0 are stored, and others may be.
// [SendOpts.DedupID] gets each job's position as a suffix, so that a repeated call stores only the missing jobs.
// Jobs with [SendOpts.If] are sent one by one.
func (t Task[A, R]) SendMany(ctx context.Context, c *Client, args []A, opts *SendOpts) (_ []Sent, err error) {
	ctx, endSpan := c.startSpan(ctx, Span{Task: t.Name, Queue: t.queue()})
	defer endSpan(&err)
	o := orZero(opts)
	o.Headers = c.addTrace(ctx, o.Headers)
	requests := make([]wire.QueueSend, len(args))
	for i := range args {
		requests[i], err = t.sendRequest(args[i], o.at(i))
		if err != nil {
			return nil, err
		}
	}
	sent := make([]Sent, len(args))
	for start, count := 0, 1; start < len(requests) && err == nil; start += count {
		if o.If != nil {
			sent[start], err = t.sendGuarded(ctx, c, requests[start], o.If)
		} else {
			count, err = c.sendFirstBatch(ctx, requests[start:], sent[start:])
		}
	}
	return sent, err
}

// sendFirstBatch sends as many of the requests as fit into a batch, and one at least. It fills in sent for those that
// are stored, and returns the first error.
func (c *Client) sendFirstBatch(ctx context.Context, requests []wire.QueueSend, sent []Sent) (count int, err error) {
	queue := requests[0].Queue
	messages := make([]wire.BatchJob, 0, min(len(requests), batchMax))
	bytes := batchOwnBytes(queue)
	for _, request := range requests[:cap(messages)] {
		message := inBatch(request)
		if bytes += jobBytes(&message); bytes > batchBytesMax && len(messages) > 0 {
			break
		}
		messages = append(messages, message)
	}
	ids := c.dedup.begin(queue, len(messages))
	defer ids.end()
	var answer batchAnswer
	batch := wire.QueueSendBatch{Queue: queue, DedupID: ids.at(0), Messages: messages}
	if err := c.do(ctx, call{request: batch}, &answer); err != nil {
		return 0, err
	}
	for i := range messages {
		if i < len(answer.Results) && answer.Results[i].Error == nil {
			sent[i] = asSentBy(&requests[i], answer.Results[i].Sent)
		} else if err == nil {
			// A message fails alone if its partition has no leader. A send of its own goes on trying.
			sent[i], err = c.sendAlone(ctx, requests[i], ids.at(i), nil)
		}
	}
	return len(messages), err
}

// joinedSends is the request of a batch of concurrent sends.
func (c *Client) joinedSends(queue string, messages []*wire.BatchJob) (wire.Request, idRun) {
	batch := wire.QueueSendBatch{Queue: queue, Messages: make([]wire.BatchJob, len(messages))}
	if len(messages) == 0 {
		return batch, idRun{}
	}
	for i, message := range messages {
		batch.Messages[i] = *message
	}
	ids := c.dedup.begin(queue, len(messages))
	batch.DedupID = ids.at(0)
	return batch, ids
}

func inBatch(request wire.QueueSend) wire.BatchJob {
	return wire.BatchJob{Message: request.Message, KeepMs: request.KeepMs, Unique: request.Unique}
}

// jobBytes is the most that a job takes in a batch.
func jobBytes(job *wire.BatchJob) int {
	return messageBytes(&job.Message) + escapedBytes(orZero(job.Unique).Key)
}

// messageBytes is the most that a message takes in a request.
func messageBytes(m *wire.Message) int {
	bytes := messageOwnBytes + m.Body.JSONBytesMax()
	bytes += escapedBytes(m.Key) + escapedBytes(m.Tenant) + escapedBytes(m.DedupID)
	for name, value := range m.Headers {
		bytes += len(`"":"",`) + escapedBytes(name) + escapedBytes(value)
	}
	return bytes
}

// A batchAnswer has the members of the answers to a batch of sends, puts or acknowledgements, and to a receive.
type batchAnswer struct {
	Results  []batchResult
	Messages []delivery
}

func (a *batchAnswer) eachPayload(visit func(*payload)) {
	for i := range a.Messages {
		visit(&a.Messages[i].Body)
	}
}
