package trine

// This file fetches the jobs of one queue for a worker, and acknowledges the successful ones in batches. attempt.go
// runs each of them.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// receiveWait is short, because a drain lets the last receive end by itself. Aborting it could lose an answer that
	// is in flight, whose jobs would then stay hidden and use up an attempt.
	receiveWait = 2 * time.Second
	// linger is how long a batch waits for more jobs. That is less than one more request would take.
	linger = time.Millisecond
	// batchResultBytesMax keeps the results of a batch well below the size of a request.
	batchResultBytesMax = 512 << 10
)

// A delivery is a job as a node hands it out.
type delivery struct {
	ID, Token uint64
	Receipt   string
	Body      payload
	Headers   map[string]string
	Attempt   int
	// Excused counts the attempts that belong to the job's steps, and so raise its limit.
	Excused      int
	MaxAttempts  int   `json:"max_attempts"`
	VisibilityMs int64 `json:"visibility_ms"`
	KeepMs       int64 `json:"keep_ms"`
	// isAskedInRound means that its request has promised to start no last attempt.
	isAskedInRound bool
}

// An intake takes the jobs of one queue, and never more than it can start at once.
//
// It has one slot for each job that may run at a time. A slot is free, or belongs to a request for jobs, or to a job.
// A job that succeeds hands its slot to a batch of acknowledgements, which asks for the next jobs in the same request.
// So a busy queue needs only one request for each batch. That request does not wait for jobs: it frees the slots that
// it cannot fill, and pollLoop waits for them. The batch stores small results too, so that they share a disk sync
// with the next jobs.
type intake struct {
	*workerRun
	queue string
	// freeSlots has one element for each free slot. Its capacity is the concurrency.
	freeSlots chan struct{}
	// succeeded has the jobs that wait for a batch of acknowledgements.
	succeeded chan *attempt
	// unstored counts the results that a batch has failed to store. They have no slot, so meanwhile further results go
	// alone and keep theirs: a worker that cannot store results must not go on taking jobs.
	unstored atomic.Int64
	// running counts the jobs that may yet join a batch.
	running atomic.Int64
	// stuck counts the slots of abandoned handlers: those that still run stopTime after their context has ended.
	stuck atomic.Int64
	// logTurns has one element for each log in flight.
	logTurns chan struct{}
	// areLogsStalled is set from a wait in vain for such a turn until the cluster has taken a log.
	areLogsStalled atomic.Bool
	// declineWarning keeps a flood of declines out of the log.
	declineWarning throttle
}

// startIntakes starts the two loops that serve each queue.
func (r *workerRun) startIntakes(slotsByQueue map[string]int) {
	r.intakes = map[string]*intake{}
	for queue, slots := range slotsByQueue {
		r.intakes[queue] = &intake{
			workerRun: r,
			queue:     queue,
			freeSlots: make(chan struct{}, slots),
			succeeded: make(chan *attempt, slots),
			logTurns:  make(chan struct{}, logBacklogMax),
		}
	}
	for _, in := range r.intakes {
		in.releaseSlots(in.concurrency())
		r.busy.Add(1)
		go in.pollLoop()
		go in.ackLoop()
	}
}

func (in *intake) concurrency() int { return cap(in.freeSlots) }

// hasFreeSlot tells whether another job could start soon. A slot that waits in a request for jobs counts as free.
func (in *intake) hasFreeSlot() bool {
	return in.running.Load()+in.stuck.Load() < int64(in.concurrency())
}

// acquireSlots waits for a free slot, and then takes as many as one request can fill. It returns 0 if the worker stops
// first.
func (in *intake) acquireSlots() int {
	select {
	case <-in.taking.Done():
		return 0
	case <-in.freeSlots:
	}
	// Only pollLoop takes slots, so taking those that are free now cannot block.
	slots := min(1+len(in.freeSlots), batchMax)
	for range slots - 1 {
		<-in.freeSlots
	}
	return slots
}

func (in *intake) releaseSlots(slots int) {
	for range slots {
		in.freeSlots <- struct{}{}
	}
}

// awaitAbandoned keeps the slot of an abandoned handler until that returns. If such handlers have all slots of a queue,
// the worker stops, because only a new process can help.
func (in *intake) awaitAbandoned(returned <-chan outcome) {
	stuck := in.stuck.Add(1)
	if stuck == int64(in.concurrency()) {
		in.stop(fmt.Errorf("trine: all slots of queue %q have handlers that ignore the end of their context", in.queue))
	}
	select {
	case <-returned:
		in.stuck.Add(-1)
	case <-in.idle:
	}
}

// pollLoop fills the free slots until the worker stops. It counts as busy, so a drain waits for its last poll.
func (in *intake) pollLoop() {
	defer in.busy.Done()
	for in.taking.Err() == nil {
		if in.permissions.forbidsTaking(in.queue) {
			in.client.clock.sleep(in.taking, recheckInterval)
			continue
		}
		slots := in.acquireSlots()
		if slots == 0 {
			return
		}
		holdsBackFrom := in.holdsBackFrom()
		deliveries, asked, err := in.poll(slots, holdsBackFrom)
		if errors.Is(err, ErrForbidden) && in.permissions.refresh() {
			// The other queues may still be permitted. Nor do all nodes get a new access file at the same moment.
			in.client.config.Logger.Warn("trine: the worker cannot take jobs, and keeps trying", "queue", in.queue, "error", err)
			in.client.clock.sleep(in.taking, recheckInterval)
		} else if err != nil {
			in.stop(err)
			return
		}
		in.startJobs(deliveries, asked, slots, holdsBackFrom > 0)
	}
}

// holdsBackFrom is 0 unless the process is in a round of suspects. Then it is the lowest limit of attempts among the
// queue's tasks. A request with it promises to start no last attempt, and so a crash costs those no attempt.
func (in *intake) holdsBackFrom() int64 {
	if !in.suspects.isInRound() {
		return 0
	}
	lowest := 0
	for _, h := range in.handlers {
		limit := cmp.Or(h.maxAttempts, attemptsDefault)
		if h.queue == in.queue && (lowest == 0 || limit < lowest) {
			lowest = limit
		}
	}
	return int64(cmp.Or(lowest, attemptsDefault))
}

// poll waits for jobs, through any outage. It also returns the time from which their leases count.
func (in *intake) poll(slots int, holdsBackFrom int64) ([]delivery, instant, error) {
	ctx, cancel := context.WithCancel(in.reporting)
	defer cancel()
	var asked instant
	receive := call{
		request: wire.QueueReceive{
			Queue:         in.queue,
			CountMax:      slots,
			Consumer:      consumerName(),
			VisibilityMs:  ms(in.config.Visibility),
			WaitMs:        ms(receiveWait),
			HoldsBackFrom: holdsBackFrom,
		},
		wait:         receiveWait,
		retryForever: true,
		asked:        &asked,
		// A worker that stops lets the try in flight end, but starts no other.
		onRetry: func(Outcome) {
			if in.taking.Err() != nil {
				cancel()
			}
		},
	}
	var answer batchAnswer
	if err := in.client.do(ctx, receive, &answer); err != nil {
		return nil, asked, err
	}
	// The first poll may be ahead of checkLevel, and no lease can be renewed in time without the visibility timeout.
	if len(answer.Messages) > 0 && answer.Messages[0].VisibilityMs == 0 {
		detail := "a delivery lacks its visibility timeout, and this package needs feature level 6; " + upgradeAdvice
		return nil, asked, &Error{Code: ErrInvalidArgument, Outcome: Refused, Hint: hintNeedsLevel, Detail: detail}
	}
	return answer.Messages, asked, nil
}

// startJobs gives a slot to each of these jobs, and frees the rest.
func (in *intake) startJobs(deliveries []delivery, asked instant, slots int, isAskedInRound bool) {
	in.busy.Add(len(deliveries))
	in.running.Add(int64(len(deliveries)))
	for _, d := range deliveries {
		d.isAskedInRound = isAskedInRound
		go in.work(d, asked)
	}
	in.releaseSlots(slots - len(deliveries))
}

// ackLoop acknowledges the jobs that have succeeded, in batches, until the worker is idle.
func (in *intake) ackLoop() {
	// While a batch is in flight, the next one grows. Without this limit, each job that ends alone would get a request of
	// its own, and so would the one job that this request brings.
	batchesMax := 1 + in.concurrency()/batchMax
	inFlight := make(chan struct{}, batchesMax)
	for {
		var first *attempt
		select {
		case <-in.idle:
			return
		case first = <-in.succeeded:
		}
		inFlight <- struct{}{}
		jobs := in.collectBatch(first)
		in.running.Add(-int64(len(jobs)))
		go func() {
			in.ackAndReceive(jobs)
			<-inFlight
		}()
	}
}

// collectBatch lingers for the jobs that still run, because short jobs that have started together can end in one batch.
func (in *intake) collectBatch(first *attempt) []*attempt {
	jobs := []*attempt{first}
	lingerEnd := in.client.clock.after(linger)
	isLingering := true
	for len(jobs) < batchMax {
		othersRun := in.running.Load() > int64(len(jobs))
		if !othersRun {
			break
		}
		// After the linger, the batch takes only the jobs that wait already.
		if !isLingering && len(in.succeeded) == 0 {
			break
		}
		select {
		case job := <-in.succeeded:
			jobs = append(jobs, job)
		case <-lingerEnd:
			isLingering = false
		}
	}
	return jobs
}

// ackAndReceive acknowledges jobs, and fills their slots with new ones unless the worker stops.
func (in *intake) ackAndReceive(jobs []*attempt) {
	// The worker must not look idle before the next jobs have started, and those must see what is unstored.
	in.busy.Add(1)
	defer in.busy.Done()
	var plain, withResult, items []*attempt
	for _, job := range jobs {
		job.sendLog()
		switch {
		case job.result == nil:
			plain = append(plain, job)
		case job.resultHome() == homeMap:
			items = append(items, job)
		default:
			withResult = append(withResult, job)
		}
	}
	// The results for maps need a request of their own. It goes beside the other, so that the two can share a disk sync.
	var finishing sync.WaitGroup
	if len(items) > 0 {
		finishing.Add(1)
		go func() {
			defer finishing.Done()
			in.settle(finishItems(in.queue, items...), items)
		}()
	}
	holdsBackFrom := in.holdsBackFrom()
	asked := in.client.clock.now()
	// The answer has the jobs with a result last.
	next := in.settle(in.ackRequest(plain, withResult, len(jobs), holdsBackFrom), append(plain, withResult...))
	finishing.Wait()
	in.startJobs(next, asked, len(jobs), holdsBackFrom > 0)
}

// ackRequest returns the request that acknowledges jobs and fills so many slots. If the worker stops, that takes no jobs
// and has no results, and may be nil.
func (in *intake) ackRequest(plain, withResult []*attempt, slots int, holdsBackFrom int64) wire.Request {
	receipts := make([]string, len(plain))
	for i, job := range plain {
		receipts[i] = job.Receipt
	}
	if in.taking.Err() != nil {
		if len(receipts) == 0 {
			return nil
		}
		return wire.QueueAckBatch{Queue: in.queue, Receipts: receipts}
	}
	var finished []wire.FinishedJob
	for _, job := range withResult {
		finished = append(finished, wire.FinishedJob{Receipt: job.Receipt, Result: *job.result})
	}
	return wire.QueueAckAndReceive{
		Queue:         in.queue,
		Receipts:      receipts,
		WithResults:   finished,
		CountMax:      slots,
		HoldsBackFrom: holdsBackFrom,
		Consumer:      consumerName(),
		VisibilityMs:  ms(in.config.Visibility),
	}
}

// settle sends a batch once, unless it is nil, and returns the new jobs of its answer. Each job that the answer does not
// confirm goes on alone.
func (in *intake) settle(request wire.Request, jobs []*attempt) []delivery {
	var answer batchAnswer
	if request != nil && in.client.do(in.reporting, call{request: request, once: true}, &answer) != nil {
		// Drop whatever was decoded of an answer that did not fit.
		answer = batchAnswer{}
	}
	for i, job := range jobs {
		if i < len(answer.Results) && answer.Results[i].Error == nil {
			job.end()
		} else {
			in.ackAlone(job)
		}
	}
	for _, result := range answer.Results {
		if result.Error != nil && result.Error.Code == ErrForbidden {
			// The next jobs are then declined, instead of running and dying without their results.
			in.permissions.refresh()
			break
		}
	}
	return answer.Messages
}

// ackAlone takes over from a batch, which is sent only once. A request of the job's own is repeated through any outage.
func (in *intake) ackAlone(job *attempt) {
	if job.result != nil {
		in.unstored.Add(1)
	}
	go func() {
		defer job.end()
		job.ack()
		if job.result != nil {
			in.unstored.Add(-1)
		}
	}()
}
