package trine

import (
	"context"
	"math"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

func TestAnUnstoredResultIsFlagged(t *testing.T) {
	b := setUp(t)
	var wasFlagged atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/nack" && peek(r)["result_not_stored"] == true {
			wasFlagged.Store(true)
		}
		node.ServeHTTP(w, r)
	})
	task := Task[int, float64]{Name: "task", Queue: b.name, Keep: time.Hour}
	worker := NewWorker(client, WorkerConfig{})
	task.Handle(worker, func(context.Context, *Job[int]) (float64, error) { return math.NaN(), nil })
	b.start(worker)

	err := errorOf(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil))))
	b.has(err.Error(), "the result cannot be stored: ")
	b.equal(wasFlagged.Load(), true)
}
