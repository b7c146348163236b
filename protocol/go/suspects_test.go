package trine

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// sendSuspect sends a job, and lets one of its two attempts time out.
func (b *bench) sendSuspect(queue string) Sent {
	return b.sendTimedOut(queue, 2)
}

// sendTimedOut sends a job, and lets its first attempt time out. With 0 attempts, the node knows no limit.
func (b *bench) sendTimedOut(queue string, attempts int) Sent {
	task := Task[int, int]{Name: "task", Queue: queue, MaxAttempts: attempts, Keep: time.Hour}
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.ok(b.Do(b.ctx, "queue/receive", fields{"queue": queue, "consumer": "crashed", "visibility_ms": 100, "wait_ms": 5000}, nil))
	b.reach(sent, StateWaiting)
	return sent
}

func TestSuspectsOfTwoQueuesRunOneAfterTheOther(t *testing.T) {
	b := setUp(t)
	jobs := map[string]Sent{b.name + "a": b.sendSuspect(b.name + "a"), b.name + "b": b.sendSuspect(b.name + "b")}
	began, gate := make(chan string, 2), make(chan struct{})
	// Two workers of a process crash together too.
	process := newSuspects()
	for queue := range jobs {
		worker := NewWorker(b.Client, WorkerConfig{})
		worker.suspects = process
		Task[int, int]{Name: "task", Queue: queue, Keep: time.Hour}.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) {
			began <- job.Queue
			<-gate
			return job.Attempt, nil
		})
		b.start(worker)
	}

	first := next(b, began)
	for queue, sent := range jobs {
		if queue != first {
			b.awaitDecline(sent, "waiting for another job that may have crashed a worker")
		}
	}
	b.equal(len(began), 0)
	close(gate)
	for _, sent := range jobs {
		b.equal(string(b.reach(sent, StateDone).Result), "2")
	}
}

func TestSuspectsOfTwoPartitionsRunOneAfterTheOther(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 2})
	var jobs []JobRef
	for partition := range 2 {
		sent := b.sendSuspect(fmt.Sprint(b.name, "#", partition))
		jobs = append(jobs, JobRef{Queue: b.name, ID: sent.ID, Partition: &partition})
	}
	began, gate := make(chan int, 2), make(chan struct{})
	worker := NewWorker(b.Client, WorkerConfig{})
	worker.suspects = newSuspects()
	Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) {
		began <- *job.Partition
		<-gate
		return job.Attempt, nil
	})
	b.start(worker)
	other := jobs[1-next(b, began)]
	b.until("the other job is declined", func() bool {
		b.equal(len(began), 0)
		return strings.Contains(must(b.Status(b.ctx, other)).Summary, "may have crashed a worker")
	})
	close(gate)
	for _, job := range jobs {
		b.equal(string(b.reach(job, StateDone).Result), "2")
	}
}

// gatedWorker starts a worker whose jobs announce themselves, and then run until the gate is closed.
func (b *bench) gatedWorker(client *Client, process *suspects, queue string, attempts int, gate <-chan struct{}) <-chan uint64 {
	began := make(chan uint64, 8)
	worker := NewWorker(client, WorkerConfig{})
	worker.suspects = process
	task := Task[int, int]{Name: "task", Queue: queue, MaxAttempts: attempts, Keep: time.Hour}
	task.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
		began <- job.ID
		select {
		case <-gate:
		case <-ctx.Done():
		}
		return job.Attempt, nil
	})
	b.start(worker)
	return began
}

// isDeclined waits until a job has begun or is declined.
func (b *bench) isDeclined(job Ref, began <-chan uint64) bool {
	b.until("the job begins or is declined", func() bool {
		return len(began) > 0 || strings.Contains(must(b.Status(b.ctx, job)).Summary, "may have crashed a worker")
	})
	return len(began) == 0
}

func TestTimedOutJobsRunTogetherUnlessTheWorkerKnowsThatItIsTheLastAttempt(t *testing.T) {
	b := setUp(t)
	for _, attempts := range []int{2, 3} {
		queue, process := fmt.Sprint(b.name, attempts), newSuspects()
		b.sendTimedOut(queue+"a", 0)
		next(b, b.gatedWorker(b.Client, process, queue+"a", attempts, nil))
		second := b.sendTimedOut(queue+"b", 0)
		began := b.gatedWorker(b.Client, process, queue+"b", 3, nil)
		b.equal(b.isDeclined(second, began), attempts == 2)
	}
}

func TestLastAttemptsOfOneQueueRunOneAfterTheOther(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	jobs := must(task.SendMany(b.ctx, b.Client, []int{0, 1}, nil))
	b.ok(b.Do(b.ctx, "queue/receive", fields{"queue": b.name, "consumer": "crashed", "visibility_ms": 100, "count_max": 2}, nil))
	gate := make(chan struct{})
	began := b.gatedWorker(b.Client, newSuspects(), b.name, 2, gate)
	other := jobs[0]
	if next(b, began) == other.ID {
		other = jobs[1]
	}
	b.equal(b.isDeclined(other, began), true)
	close(gate)
	b.equal(string(b.reach(other, StateDone).Result), "2")
}

func TestAClearedLastAttemptKeepsOnlyTimedOutJobsWaiting(t *testing.T) {
	b := setUp(t)
	process := newSuspects()
	clock := takeOver(&process.clock)
	// The tests share the node's clock, so a stand-in gives the answer that is due after a minute.
	var isCleared atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/suspicion" && isCleared.Load() {
			peek(r)
			fmt.Fprint(w, `{"suspicion": "none"}`)
			return
		}
		node.ServeHTTP(w, r)
	})
	b.sendSuspect(b.name + "a")
	second := b.sendPlain(b.name + "b")
	next(b, b.gatedWorker(client, process, b.name+"a", 2, nil))
	began := b.gatedWorker(b.Client, process, b.name+"b", 1, nil)
	b.equal(b.isDeclined(second, began), true)
	isCleared.Store(true)
	b.advanceUntil(clock, askInterval, "the last attempt begins", func() bool { return len(began) > 0 })
	third := b.sendTimedOut(b.name+"c", 3)
	b.equal(b.isDeclined(third, b.gatedWorker(b.Client, process, b.name+"c", 3, nil)), true)
}

func TestTheReportOfASuspectMakesTheNextOneWaitButNotDecline(t *testing.T) {
	b := setUp(t)
	process, gate := newSuspects(), make(chan struct{})
	type counts struct{ held, waitedFor int }
	atReport := make(chan counts, overlapsMax)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if strings.HasPrefix(r.URL.Path, "/v1/queue/ack") {
			process.mutex.Lock()
			atReport <- counts{len(process.admitted), len(process.lastAttempts)}
			process.mutex.Unlock()
		}
		node.ServeHTTP(w, r)
	})
	b.declare(fields{"partitions": 2})
	b.sendSuspect(b.name + "#0")
	close(gate)
	b.gatedWorker(client, process, b.name, 2, gate)
	b.equal(next(b, atReport), counts{held: 0, waitedFor: 1})
}
