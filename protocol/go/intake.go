package trine

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// receiveWait is short, because a drain lets the last receive end by itself. Breaking one off could lose an answer
	// that is under way, whose jobs would then stay hidden and use up an attempt.
	receiveWait = 2 * time.Second
	// linger is how long a batch waits for more jobs. That is less than one more request would take.
	linger = time.Millisecond
)

// A delivery is a job as a node hands it out.
type delivery struct {
	ID, Token    uint64
	Receipt      string
	Body         data
	Headers      map[string]string
	Attempt      int
	MaxAttempts  int   `json:"max_attempts"`
	VisibilityMs int64 `json:"visibility_ms"`
	KeepMs       int64 `json:"keep_ms"`
}

// An intake takes the jobs of one queue, and never more than it can start at once.
//
// Each place is free, or belongs to a request for jobs, or to a job. A job that is done hands its place to a batch of
// acknowledgements, which asks for the next jobs in the same request. So a busy queue needs one request for each batch.
// That request does not wait: the places that it cannot fill go to the loop that does.
type intake struct {
	*shift
	queue, consumer string
	free            chan struct{}
	done            chan *attempt
	// running counts the jobs that may yet join a batch, and stuck the places of handlers that are left behind.
	running, stuck atomic.Int64
}

func (s *shift) open(queue string, places int) {
	in := &intake{shift: s, queue: queue, consumer: processName(), free: make(chan struct{}, places), done: make(chan *attempt, places)}
	in.release(places)
	s.busy.Add(1)
	go in.receive()
	go in.acknowledge()
}

func (in *intake) release(places int) {
	for range places {
		in.free <- struct{}{}
	}
}

// outlast waits for a handler that is left behind. Only a new process helps a queue whose places all wait so.
func (in *intake) outlast(returned <-chan outcome) {
	if in.stuck.Add(1) == int64(cap(in.free)) {
		in.stop(fmt.Errorf("trine: all places of queue %q have handlers that ignore the end of their context", in.queue))
	}
	select {
	case <-returned:
		in.stuck.Add(-1)
	case <-in.idle:
	}
}

func (in *intake) request(places int) fields {
	request := fields{"queue": in.queue, "count_max": places, "consumer": in.consumer}
	return request.with(fields{"visibility_ms": ms(in.config.Visibility)})
}

func (in *intake) receive() {
	defer in.busy.Done()
	for in.taking.Err() == nil {
		select {
		case <-in.taking.Done():
			return
		case <-in.free:
		}
		places := min(1+len(in.free), batchMax)
		for range places - 1 {
			<-in.free
		}
		ctx, cancel := context.WithCancel(in.reporting)
		var asked instant
		receive := call{route: "queue/receive", wait: receiveWait, patient: true, asked: &asked}
		receive.request = in.request(places).with(fields{"wait_ms": ms(receiveWait)})
		receive.retrying = func(Outcome) {
			if in.taking.Err() != nil {
				cancel()
			}
		}
		var answer batchAnswer
		err := in.client.do(ctx, receive, &answer)
		cancel()
		if err == nil && len(answer.Messages) > 0 && answer.Messages[0].VisibilityMs == 0 {
			err = invalid("the node is older than this worker, which needs Trine 0.3")
		}
		if err != nil {
			in.stop(err)
			return
		}
		in.start(answer.Messages, asked, places)
	}
}

// start gives places to these jobs, and frees the rest.
func (in *intake) start(deliveries []delivery, asked instant, places int) {
	in.busy.Add(len(deliveries))
	in.running.Add(int64(len(deliveries)))
	for _, d := range deliveries {
		go in.work(d, asked)
	}
	in.release(places - len(deliveries))
}

// acknowledge collects the jobs that are done. It lingers for those that still run, because short jobs that have started
// together can end in one batch.
func (in *intake) acknowledge() {
	// With more batches at a time than the places need, small ones would never merge again.
	underWay := make(chan struct{}, 1+cap(in.free)/batchMax)
	for {
		jobs := make([]*attempt, 1)
		select {
		case <-in.idle:
			return
		case jobs[0] = <-in.done:
		}
		underWay <- struct{}{}
		for late := time.After(linger); len(jobs) < batchMax && in.running.Load() > int64(len(jobs)) && (late != nil || len(in.done) > 0); {
			select {
			case job := <-in.done:
				jobs = append(jobs, job)
			case <-late:
				late = nil
			}
		}
		in.running.Add(-int64(len(jobs)))
		go func() {
			in.exchange(jobs)
			<-underWay
		}()
	}
}

// exchange acknowledges jobs, and fills their places. A job that the batch fails for reports by itself.
func (in *intake) exchange(jobs []*attempt) {
	receipts := make([]string, len(jobs))
	for i, job := range jobs {
		receipts[i] = job.Receipt
	}
	batch := call{route: "queue/ack-and-receive", request: in.request(len(jobs)).with(fields{"receipts": receipts}), once: true}
	if in.taking.Err() != nil {
		batch.route, batch.request = "queue/ack-batch", fields{"queue": in.queue, "receipts": receipts}
	}
	var answer batchAnswer
	asked := now()
	if in.client.do(in.reporting, batch, &answer) != nil {
		answer = batchAnswer{}
	}
	in.start(answer.Messages, asked, len(jobs))
	for i, job := range jobs {
		if i < len(answer.Results) && answer.Results[i].Error == nil {
			job.end()
			continue
		}
		go func() {
			defer job.end()
			_ = job.report("queue/ack", fields{})
		}()
	}
}
