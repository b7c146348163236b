package trine

import (
	"context"
	"math"
	"net/http"
	"testing"
	"time"
)

func TestAnUnstoredResultIsFlaggedUnlessTheNodeRefusesTheFlag(t *testing.T) {
	b := setUp(t)
	flags := make(chan bool, 8)
	olderNode := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/nack" {
			isFlagged := peek(r)["result_not_stored"] == true
			flags <- isFlagged
			if isFlagged {
				http.Error(w, `{"code": "InvalidArgument", "outcome": "refused", "detail": "unknown"}`, http.StatusUnprocessableEntity)
				return
			}
		}
		node.ServeHTTP(w, r)
	})
	task := Task[int, float64]{Name: "task", Queue: b.name, Keep: time.Hour}
	worker := NewWorker(olderNode, WorkerConfig{})
	task.Handle(worker, func(context.Context, *Job[int]) (float64, error) { return math.NaN(), nil })
	b.start(worker)

	err := errorOf(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil))))
	b.has(err.Error(), "the result cannot be stored: ")
	b.equal(next(b, flags), true)
	b.equal(next(b, flags), false)
}
