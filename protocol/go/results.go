package trine

// Each long poll takes a connection, and a node limits the connections of an address. So only the first few waits for
// results poll by themselves. The others stand in a line for each queue or partition, and a few pollers take turns with
// the lines: one request of queue/ended watches up to 256 jobs. A wait whose job has ended then fetches the result.

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// ownPollsMax is the most waits of a client that have a long poll of their own.
	ownPollsMax = 16
	// pollersMax is the most requests of queue/ended at a time, and fetchesMax the most requests for their results.
	pollersMax = 8
	fetchesMax = 8
	// roundTime is the time in which each shared wait should have its turn. turnTimeMin bounds the rate of requests
	// however many wait.
	roundTime   = 500 * time.Millisecond
	turnTimeMin = 10 * time.Millisecond
)

// Result waits for the end of a job, through any outage. The error is a [JobError] if the job has no result.
// Any number of waits share a few connections.
//
// The task needs a Keep. The first 16 waits of a client have a connection each, and all others share 16 more. A shared
// wait learns of its job's end within about a second.
func (t Task[A, R]) Result(ctx context.Context, c *Client, job Ref) (result R, err error) {
	status, err := c.results.await(ctx, job.ref())
	if err != nil {
		return result, err
	}
	if status.State != StateDone || status.Result == nil {
		return result, &JobError{status}
	}
	return decode[R](status.Result, "the result")
}

// resultWaits has the waits for results of one client.
type resultWaits struct {
	client *Client
	// ownPolls and fetches have an element for each such request that is under way.
	ownPolls, fetches chan struct{}

	mutex sync.Mutex
	// lines has the waits that no request watches right now, and turns the order in which those lines are served.
	lines map[resultLine][]*sharedWait
	turns []resultLine
	// waiting counts the waits in all lines, and pollers the goroutines that serve them.
	waiting int
	pollers int
}

// A resultLine names the jobs that one request can watch.
type resultLine struct {
	queue        string
	partition    int
	hasPartition bool
}

type sharedWait struct {
	ctx context.Context
	id  uint64
	// ended gets nil when the job has ended, or else the refusal of the request that watches it.
	ended chan error
}

func newResultWaits(client *Client) *resultWaits {
	return &resultWaits{
		client:   client,
		ownPolls: make(chan struct{}, ownPollsMax),
		fetches:  make(chan struct{}, fetchesMax),
		lines:    map[resultLine][]*sharedWait{},
	}
}

// await returns the status of a job that has ended.
func (w *resultWaits) await(ctx context.Context, job JobRef) (Status, error) {
	// nextStatus waits for a while: by a poll of its own if one is free, and otherwise in line.
	nextStatus := w.nextShared
	select {
	case w.ownPolls <- struct{}{}:
		defer func() { <-w.ownPolls }()
		nextStatus = func(ctx context.Context, job JobRef) (Status, error) { return w.ask(ctx, job, longPoll) }
	default:
	}
	for {
		status, err := nextStatus(ctx, job)
		if err != nil || status.State.hasEnded() {
			return status, err
		}
		// Go on by the id. If the job ended between two requests, its unique key would name no job, or a later one.
		job = status.JobRef
	}
}

func (w *resultWaits) ask(ctx context.Context, job JobRef, wait time.Duration) (Status, error) {
	request := wire.QueueResult{JobRequest: job.toWire(), WaitMs: present(ms(wait))}
	return w.client.status(ctx, call{request: request, wait: wait, retryForever: true}, job)
}

// nextShared returns the status of a job when that may have ended. For a unique key it does so at once, to learn the id.
func (w *resultWaits) nextShared(ctx context.Context, job JobRef) (Status, error) {
	if job.ID == 0 {
		return w.fetch(ctx, job)
	}
	shared := &sharedWait{ctx: ctx, id: job.ID, ended: make(chan error, 1)}
	line := resultLine{queue: job.Queue, partition: orZero(job.Partition), hasPartition: job.Partition != nil}
	w.join(line, shared)
	select {
	case refusal := <-shared.ended:
		if refusal != nil {
			return Status{}, refusal
		}
		return w.fetch(ctx, job)
	case <-ctx.Done():
		return Status{}, contextError(ctx)
	}
}

// fetch asks for the status of a job when a connection is free.
func (w *resultWaits) fetch(ctx context.Context, job JobRef) (Status, error) {
	for {
		select {
		case w.fetches <- struct{}{}:
		case <-ctx.Done():
			return Status{}, contextError(ctx)
		}
		// Without a time limit, the jobs of a Raft group that is down would occupy all connections.
		turn, cancel := context.WithTimeout(ctx, answerTime)
		status, err := w.ask(turn, job, 0)
		cancel()
		<-w.fetches
		if err != nil && ctx.Err() != nil {
			return status, contextError(ctx)
		}
		if !isUnanswered(err) {
			return status, err
		}
	}
}

// join adds a new wait, and a poller for it unless there are enough.
func (w *resultWaits) join(line resultLine, wait *sharedWait) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.enqueue(line, wait)
	if w.pollers < pollersMax {
		w.pollers++
		go w.pollLoop()
	}
}

// enqueue puts waits at the end of their line. It needs the mutex.
func (w *resultWaits) enqueue(line resultLine, waits ...*sharedWait) {
	if len(waits) == 0 {
		return
	}
	if len(w.lines[line]) == 0 {
		w.turns = append(w.turns, line)
	}
	w.lines[line] = append(w.lines[line], waits...)
	w.waiting += len(waits)
}

// A resultTurn is what one request watches, and for how long.
type resultTurn struct {
	line   resultLine
	waits  []*sharedWait
	length time.Duration
}

// pollLoop serves the lines until they are empty.
func (w *resultWaits) pollLoop() {
	var turn resultTurn
	for w.nextTurn(&turn) {
		turn.waits = slices.DeleteFunc(turn.waits, func(wait *sharedWait) bool { return wait.ctx.Err() != nil })
		if len(turn.waits) > 0 {
			turn.waits = w.watch(turn)
		}
	}
}

// nextTurn puts the rest of a turn back into its line, and replaces it with the next. If there is none, the poller ends.
func (w *resultWaits) nextTurn(turn *resultTurn) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.enqueue(turn.line, turn.waits...)
	if len(w.turns) == 0 {
		w.pollers--
		return false
	}
	line := w.turns[0]
	w.turns = w.turns[1:]
	waits := w.lines[line]
	count := min(len(waits), batchMax)
	w.waiting -= count
	if count == len(waits) {
		delete(w.lines, line)
	} else {
		w.lines[line] = waits[count:]
		w.turns = append(w.turns, line)
	}

	// The more turns are due, the shorter each one is.
	turnsDue := len(w.turns) + w.waiting/batchMax
	length := roundTime * pollersMax / time.Duration(pollersMax+turnsDue)
	*turn = resultTurn{line: line, waits: slices.Clone(waits[:count]), length: max(length, turnTimeMin)}
	return true
}

// watch makes the request of a turn, and wakes the waits whose jobs have ended. It returns the others.
func (w *resultWaits) watch(turn resultTurn) []*sharedWait {
	ended, err := w.askEnded(turn)
	var failure *Error
	if errors.As(err, &failure) && failure.isFinal() {
		for _, wait := range turn.waits {
			wait.ended <- err
		}
		return nil
	}
	var unfinished []*sharedWait
	for _, wait := range turn.waits {
		if slices.Contains(ended, wait.id) {
			wait.ended <- nil
		} else {
			unfinished = append(unfinished, wait)
		}
	}
	return unfinished
}

func (w *resultWaits) askEnded(turn resultTurn) ([]uint64, error) {
	ids := make([]uint64, len(turn.waits))
	for i, wait := range turn.waits {
		ids[i] = wait.id
	}
	slices.Sort(ids)
	request := wire.QueueEnded{Queue: turn.line.queue, IDs: slices.Compact(ids), WaitMs: ms(turn.length)}
	if turn.line.hasPartition {
		request.Partition = present(turn.line.partition)
	}
	// The request belongs to no single caller. Its limit lets the other lines go on while this one's group is down.
	ctx, cancel := context.WithTimeout(context.Background(), turn.length+answerTime)
	defer cancel()
	var answer struct{ IDs []uint64 }
	err := w.client.do(ctx, call{request: request, wait: turn.length, retryForever: true}, &answer)
	return answer.IDs, err
}
