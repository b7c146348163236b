package trine

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestManyWaitsShareFewConnectionsAndNoneStarves(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 3})
	var mutex sync.Mutex
	var open, openMax int
	var watched sync.Map
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		count := func(change int) {
			mutex.Lock()
			defer mutex.Unlock()
			open += change
			openMax = max(openMax, open)
		}
		count(1)
		defer count(-1)
		watched.Store(peek(r)["queue"], true)
		node.ServeHTTP(w, r)
	})

	stopClock(&client.clock)

	// These jobs never end, in more queues than there are pollers.
	idle, giveUp := context.WithCancel(b.ctx)
	defer giveUp()
	gaveUp := make(chan error, 400)
	for i := range 20 {
		task := Task[int, int]{Name: "idle", Queue: fmt.Sprint(b.name, i)}
		for _, sent := range must(task.SendMany(b.ctx, b.Client, make([]int, 20), nil)) {
			go func() { gaveUp <- errorOf(task.Result(idle, client, sent)) }()
		}
		b.until("the queue is watched", func() bool { _, isWatched := watched.Load(task.Queue); return isWatched })
	}

	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	faults := make(chan error, 30)
	for i := range cap(faults) {
		sent := must(task.Send(b.ctx, b.Client, i, nil))
		go func() {
			result, err := task.Result(b.ctx, client, sent)
			isRight := i == 0 && errors.As(err, new(*JobError)) || i > 0 && err == nil && result == i
			if isRight {
				faults <- nil
			} else {
				faults <- fmt.Errorf("job %d has the result %d and the error %v", i, result, err)
			}
		}()
	}
	serve(b, task, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) {
		if job.Args == 0 {
			return 0, Reject(errors.New("no"))
		}
		return job.Args, nil
	})
	for range cap(faults) {
		b.ok(next(b, faults))
	}
	mutex.Lock()
	most := openMax
	mutex.Unlock()
	// The function above may still count a request whose answer the client has read, beside the next one.
	b.equal(most <= 2*(ownPollsMax+pollersMax+fetchesMax), true)
	giveUp()
	for range cap(gaveUp) {
		b.is(next(b, gaveUp), context.Canceled)
	}
}

func TestASharedWaitFollowsAUniqueKeyAndFetchesOnlyWhatHasEnded(t *testing.T) {
	b := setUp(t)
	var fetches, watches atomic.Int64
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		request := peek(r)
		if r.URL.Path == "/v1/queue/result" && request["queue"] == b.name && request["wait_ms"] == 0.0 {
			fetches.Add(1)
		}
		if r.URL.Path == "/v1/queue/ended" {
			watches.Add(1)
		}
		node.ServeHTTP(w, r)
	})
	stopClock(&client.clock)
	for range ownPollsMax {
		client.results.ownPolls <- struct{}{}
	}
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	must(task.Send(b.ctx, b.Client, 7, &SendOpts{Unique: "page"}))
	results := make(chan string, 1)
	go func() { results <- fmt.Sprint(task.Result(b.ctx, client, JobRef{Queue: b.name, Unique: "page"})) }()
	b.until("the job has had many turns", func() bool { return watches.Load() >= 6 })
	serve(b, task, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) { return job.Args, nil })
	b.equal(next(b, results), "7 <nil>")
	// There is one for the id and one for the result.
	b.equal(fetches.Load(), int64(2))

	b.declare(fields{"partitions": 2})
	b.is(errorOf(task.Result(b.ctx, client, JobRef{Queue: b.name, ID: 1})), Code("QueuePartitioned"))
}
