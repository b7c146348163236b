package trine

import (
	"context"
	"net/http"
	"strings"
	"testing"
)

// recorded returns a new client, and the routes of its first requests. Those that a worker makes by the clock are left
// out: its announcements, its checks, and the extension of a job that a slow machine has held for 2 seconds.
func (b *bench) recorded() (*Client, <-chan string) {
	routes := make(chan string, 100)
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		route, isCall := strings.CutPrefix(r.URL.Path, "/v1/")
		if isCall && !isAnnouncement(r) && route != "access/check" && route != "queue/extend" && len(routes) < cap(routes) {
			routes <- route
		}
		node.ServeHTTP(w, r)
	}), routes
}

func TestNoRequestPrecedesTheFirstSend(t *testing.T) {
	b := setUp(t)
	client, routes := b.recorded()
	must(Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, nil))
	b.equal(next(b, routes), "queue/send")
}

func TestEachJobOfABacklogTakesOneRequest(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name}
	sent := must(task.SendMany(b.ctx, b.Client, make([]int, 5), nil))
	client, routes := b.recorded()
	worker := NewWorker(client, WorkerConfig{Concurrency: 1})
	task.Handle(worker, func(context.Context, *Job[int]) (int, error) { return 0, nil })
	b.start(worker)
	b.equal(next(b, routes), "queue/receive")
	for range sent {
		b.equal(next(b, routes), "queue/ack-and-receive")
	}
}
