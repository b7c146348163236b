package trine

import (
	"context"
	"net/http"
	"testing"
	"time"
)

// killTime is when many platforms follow SIGTERM with SIGKILL.
const killTime = 30 * time.Second

// A drain is a worker with the default grace period that has been told to stop. Its clock stands at that moment.
type drain struct {
	clock *stoppedClock
	job   Sent
	// handling is the context of the job's handler, which ignores it, and returns when finish closes.
	handling context.Context
	finish   chan struct{}
	ended    chan error
}

func (b *bench) beginDrain(client *Client) drain {
	d := drain{clock: stopClock(&client.clock), finish: make(chan struct{}), ended: make(chan error, 1)}
	began := make(chan context.Context, 1)
	// With its only slot taken, the worker has no poll to wait for.
	worker := NewWorker(client, WorkerConfig{Concurrency: 1, Visibility: time.Hour})
	worker.suspects = newSuspects()
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	task.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) {
		began <- ctx
		select {
		case <-d.finish:
		case <-b.ctx.Done():
		}
		return 0, nil
	})
	d.job = must(task.Send(b.ctx, b.Client, 0, nil))
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	go func() { d.ended <- worker.Run(ctx) }()
	d.handling = next(b, began)
	stop()
	b.awaitTimer(d.clock, "awaitIdle")
	return d
}

func TestTheDefaultDrainLetsAJobFinishFor20Seconds(t *testing.T) {
	b := setUp(t)
	d := b.beginDrain(b.connect(Config{}))
	d.clock.advance(20*time.Second - time.Millisecond)
	close(d.finish)
	b.ok(next(b, d.ended))
	b.equal(must(b.Status(b.ctx, d.job)).State, StateDone)
}

func TestTheDefaultDrainGivesAHungJobBackWithin30Seconds(t *testing.T) {
	b := setUp(t)
	d := b.beginDrain(b.connect(Config{}))
	d.clock.advance(20 * time.Second)
	next(b, d.handling.Done())
	b.is(context.Cause(d.handling), ErrStopping)
	b.awaitTimer(d.clock, "awaitHandler")
	d.clock.advance(5 * time.Second)
	b.ok(next(b, d.ended))
	var received struct{ Messages []delivery }
	b.ok(b.Do(b.ctx, "queue/receive", fields{"queue": b.name}, &received))
	b.equal(len(received.Messages), 1)
	b.equal(received.Messages[0].Attempt, 1)
}

func TestTheDefaultDrainEndsWithin30SecondsAlthoughNoNodeTakesAReport(t *testing.T) {
	b := setUp(t)
	d := b.beginDrain(b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/snooze" {
			swallow(r)
			return
		}
		node.ServeHTTP(w, r)
	}))
	// Run may still wait for its last announcement after the drain.
	d.clock.advance(killTime - leaveTime - time.Millisecond)
	if d.clock.isWaiting("awaitIdle") {
		b.Fatalf("the drain takes longer than %v", killTime)
	}
	b.is(next(b, d.ended), ErrStopping)
}
