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

// sendPlain sends a job whose limit on attempts the node does not know.
func (b *bench) sendPlain(queue string) Sent {
	return must(Task[int, int]{Name: "task", Queue: queue, Keep: time.Hour}.Send(b.ctx, b.Client, 0, nil))
}

// oneSlotWorker starts a worker on the test's queue, and returns a function that stops it. Its jobs return their attempt.
func (b *bench) oneSlotWorker(process *suspects, attempts int) (stop func()) {
	worker := NewWorker(b.Client, WorkerConfig{Concurrency: 1, Grace: time.Hour})
	worker.suspects = process
	task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: attempts, Keep: time.Hour}
	task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) { return job.Attempt, nil })
	ctx, cancel := context.WithCancel(b.ctx)
	ended := make(chan error, 1)
	go func() { ended <- worker.Run(ctx) }()
	return func() {
		cancel()
		b.ok(next(b, ended))
	}
}

func TestADeclinedLastAttemptKeepsItsSlotUntil(t *testing.T) {
	for _, event := range []string{"the suspect ends", "the suspect is cleared", "the worker stops"} {
		t.Run(event, func(t *testing.T) {
			b := setUp(t)
			process, gate := newSuspects(), make(chan struct{})
			clock := takeOver(&process.clock)
			var isCleared atomic.Bool
			client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path != "/v1/queue/suspicion" {
					node.ServeHTTP(w, r)
					return
				}
				peek(r)
				level := suspect
				if isCleared.Load() {
					level = cleared
				}
				fmt.Fprintf(w, `{"suspicion": %q}`, level)
			})
			b.sendSuspect(b.name + "bad")
			next(b, b.gatedWorker(client, process, b.name+"bad", 2, gate))
			job := b.sendPlain(b.name)
			stop := b.oneSlotWorker(process, 1)

			// A free slot would take this job at once.
			b.sendPlain(b.name)
			var shown struct{ Delivered, Ready int }
			b.until("the declined job is ready", func() bool {
				b.ok(b.Do(b.ctx, "queue/show", fields{"queue": b.name}, &shown))
				return shown.Delivered > 0 && shown.Ready == 2
			})
			b.equal(shown.Delivered, 1)

			switch event {
			case "the suspect ends":
				close(gate)
			case "the suspect is cleared":
				isCleared.Store(true)
				clock.advance(askInterval)
			case "the worker stops":
				stop()
				b.oneSlotWorker(newSuspects(), 1)
			}
			b.equal(string(b.reach(job, StateDone).Result), "1")
		})
	}
}

func TestALastAttemptRunsBesideAJobThatHasOnlyTimedOut(t *testing.T) {
	b := setUp(t)
	process := newSuspects()
	b.sendTimedOut(b.name+"bad", 3)
	next(b, b.gatedWorker(b.Client, process, b.name+"bad", 3, nil))
	job := b.sendPlain(b.name)
	b.equal(b.isDeclined(job, b.gatedWorker(b.Client, process, b.name, 1, nil)), false)
}

func TestASuspectWaitsForALastAttemptUntil(t *testing.T) {
	for _, event := range []string{"that ends", "the suspect is lost", "the worker stops"} {
		t.Run(event, func(t *testing.T) {
			b := setUp(t)
			process, gate := newSuspects(), make(chan struct{})
			// The time stands still, so only the event can end the wait.
			stoppedAt := time.Now()
			process.clock.read = func() time.Time { return stoppedAt }
			b.sendPlain(b.name + "last")
			next(b, b.gatedWorker(b.Client, process, b.name+"last", 1, gate))
			job := b.sendSuspect(b.name)
			stop := b.oneSlotWorker(process, 2)
			b.until("the suspect waits", func() bool {
				process.mutex.Lock()
				defer process.mutex.Unlock()
				return process.round != nil
			})

			switch event {
			case "that ends":
				close(gate)
				b.reach(job, StateDone)
			case "the suspect is lost":
				b.ok(b.Cancel(b.ctx, job))
				b.reach(b.sendPlain(b.name), StateDone)
			case "the worker stops":
				stop()
				b.reach(job, StateWaiting)
			}
		})
	}
}

func TestALongLastAttemptHoldsUpOnlyOneSuspectAndNotForEver(t *testing.T) {
	b := setUp(t)
	process := newSuspects()
	clock := takeOver(&process.clock)
	b.sendPlain(b.name + "last")
	next(b, b.gatedWorker(b.Client, process, b.name+"last", 1, nil))
	job := b.sendSuspect(b.name)
	b.oneSlotWorker(process, 2)
	b.advanceUntil(clock, lastAttemptsWait, "the suspect is done", func() bool { return must(b.Status(b.ctx, job)).State == StateDone })
	// The suspect itself is waited for until the answer to its report has arrived.
	b.until("no job is waited for", func() bool {
		process.mutex.Lock()
		defer process.mutex.Unlock()
		return len(process.lastAttempts) == 0
	})
}

func TestASuspectNeverStartsBesideALastAttemptOfATurn(t *testing.T) {
	b := setUp(t)
	process, gate := newSuspects(), make(chan struct{})
	clock := takeOver(&process.clock)
	process.extendTurn(time.Hour)
	b.sendPlain(b.name + "last")
	next(b, b.gatedWorker(b.Client, process, b.name+"last", 1, gate))
	clock.advance(2 * time.Hour)

	job := b.sendSuspect(b.name)
	began := b.gatedWorker(b.Client, process, b.name, 2, gate)
	b.advanceUntil(clock, lastAttemptsWait, "the suspect is declined", func() bool {
		b.equal(len(began), 0)
		return strings.Contains(must(b.Status(b.ctx, job)).Summary, "may have crashed a worker")
	})
	close(gate)
	b.equal(string(b.reach(job, StateDone).Result), "2")
}
