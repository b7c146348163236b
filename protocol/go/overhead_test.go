package trine

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// recorded returns a new client, and the routes of its first requests. The announcements and the checks of a worker
// are left out. Its clock is stopped, so it extends no job and overlaps no try.
func (b *bench) recorded() (*Client, <-chan string) {
	routes := make(chan string, 100)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		route, isCall := strings.CutPrefix(r.URL.Path, "/v1/")
		if isCall && !isAnnouncement(r) && route != "access/check" && route != "job/tasks" && len(routes) < cap(routes) {
			routes <- route
		}
		node.ServeHTTP(w, r)
	})
	stopClock(&client.clock)
	return client, routes
}

func TestNoRequestPrecedesTheFirstSend(t *testing.T) {
	b := setUp(t)
	client, routes := b.recorded()
	must(Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, nil))
	b.equal(next(b, routes), "queue/send")
}

func TestEachJobOfABacklogTakesOneRequest(t *testing.T) {
	for _, keep := range []time.Duration{0, time.Hour} {
		t.Run(keep.String(), func(t *testing.T) {
			b := setUp(t)
			task := Task[int, int]{Name: "task", Queue: b.name, Keep: keep}
			sent := must(task.SendMany(b.ctx, b.Client, []int{0, 1, 2, 3, 4}, nil))
			client, routes := b.recorded()
			worker := NewWorker(client, WorkerConfig{Concurrency: 1})
			task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) { return job.Args, nil })
			b.start(worker)
			b.equal(next(b, routes), "queue/receive")
			for i, job := range sent {
				b.equal(next(b, routes), "queue/ack-and-receive")
				if keep > 0 {
					b.equal(must(task.Result(b.ctx, b.Client, job)), i)
				}
			}
		})
	}
}

func TestAWorkerThatCannotStoreResultsStopsTakingJobs(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	sent := must(task.SendMany(b.ctx, b.Client, []int{0, 1, 2}, nil))
	storing, mayStore := context.WithCancel(b.ctx)
	defer mayStore()
	var waiting sync.Map
	stuck := make(chan struct{}, len(sent))
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		switch r.URL.Path {
		case "/v1/queue/ack-and-receive":
			// Each job then sends its result alone.
			http.Error(w, `{"code":"InvalidArgument","outcome":"refused","detail":"no"}`, http.StatusUnprocessableEntity)
			return
		case "/v1/queue/ack":
			if _, isRepeated := waiting.LoadOrStore(peek(r)["receipt"], true); !isRepeated {
				stuck <- struct{}{}
			}
			<-storing.Done()
		}
		node.ServeHTTP(w, r)
	})
	worker := NewWorker(client, WorkerConfig{Concurrency: 1, Visibility: time.Hour})
	task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) { return job.Args, nil })
	b.start(worker)
	next(b, stuck)
	next(b, stuck)
	// The second job keeps the only slot, since one result is unanswered already.
	b.equal(must(b.Status(b.ctx, sent[2])).State, StateWaiting)
	mayStore()
	for i, job := range sent {
		b.equal(must(task.Result(b.ctx, b.Client, job)), i)
	}
}
