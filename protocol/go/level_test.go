package trine

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func refuseForLevel(w http.ResponseWriter) {
	http.Error(w, `{"code": "InvalidArgument", "outcome": "refused", "detail": "too new", "hint": "needs_level"}`, http.StatusBadRequest)
}

func lackRoute(w http.ResponseWriter) { http.Error(w, noSuchPath, http.StatusNotFound) }

// refusing returns a client whose requests to these routes get a refusal.
func (b *bench) refusing(refuse func(http.ResponseWriter), routes ...string) *Client {
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if slices.Contains(routes, strings.TrimPrefix(r.URL.Path, "/v1/")) {
			peek(r)
			refuse(w)
			return
		}
		node.ServeHTTP(w, r)
	})
}

func (b *bench) asksForUpgrade(err error) {
	b.Helper()
	var failure *Error
	b.equal(errors.As(err, &failure), true)
	b.equal([]any{failure.Code, failure.Hint, failure.Outcome}, []any{ErrInvalidArgument, "needs_level", Refused})
	b.has(err.Error(), "upgrade the nodes first, then run `trine cluster upgrade`")
}

// awaitLevel waits for a node that has just founded its cluster, and may not know the level yet.
func (b *bench) awaitLevel() {
	b.until("the new cluster has its feature level", func() bool {
		err := b.Do(b.ctx, "topic/list", fields{}, nil)
		if !needsLevel(err) {
			b.ok(err)
		}
		return err == nil
	})
}

func TestACallThatIsTooNewAsksForAnUpgrade(t *testing.T) {
	b := setUp(t)
	for _, refuse := range []func(http.ResponseWriter){refuseForLevel, lackRoute} {
		client := b.refusing(refuse, "topic/declare", "queue/ended")
		stopClock(&client.clock)
		b.asksForUpgrade(client.Topic(b.name).Declare(b.ctx))
		for range ownPollsMax {
			client.results.ownPolls <- struct{}{}
		}
		b.asksForUpgrade(errorOf(Task[int, int]{}.Result(b.ctx, client, JobRef{Queue: b.name, ID: 1})))
	}
}

func TestAWorkerBelowLevel6EndsAndCostsNoAttempt(t *testing.T) {
	for name, refuse := range map[string]func(http.ResponseWriter){"cluster": refuseForLevel, "node": lackRoute} {
		t.Run(name, func(t *testing.T) {
			b := setUp(t)
			task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
			sent := must(task.Send(b.ctx, b.Client, 0, nil))
			var hasPolled atomic.Bool
			client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path == "/v1/job/tasks" {
					refuse(w)
					return
				}
				if r.URL.Path == "/v1/queue/receive" {
					hasPolled.Store(true)
				}
				node.ServeHTTP(w, r)
			})
			clock := stopClock(&client.clock)
			worker := NewWorker(client, WorkerConfig{Visibility: time.Hour})
			task.Handle(worker, func(context.Context, *Job[int]) (int, error) { return 0, Reject(errors.New("has run")) })
			ended := b.start(worker)
			b.until("the worker ends", func() bool {
				if clock.isWaiting("sleep") {
					clock.advance(recheckInterval)
				}
				return len(ended) > 0
			})
			b.asksForUpgrade(<-ended)
			b.equal(hasPolled.Load(), false)

			serve(b, task, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) { return job.Attempt, nil })
			b.equal(must(task.Result(b.ctx, b.Client, sent)), 1)
		})
	}
}

func TestAWorkerOutlastsANodeThatDoesNotKnowItsLevelYet(t *testing.T) {
	b := setUp(t)
	var hasLeader atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		switch {
		case !hasLeader.Load() && r.URL.Path == "/v1/job/tasks":
			refuseForLevel(w)
		case !hasLeader.Load() && r.URL.Path == "/v1/cluster/show":
			_, _ = w.Write([]byte(`{"groups": [{"group": 0, "leader": "node1"}, {"group": 1}]}`))
		default:
			node.ServeHTTP(w, r)
		}
	})
	clock := stopClock(&client.clock)
	task := Task[int, int]{Name: "task", Queue: b.name, Keep: time.Hour}
	worker := NewWorker(client, WorkerConfig{Visibility: time.Hour})
	task.Handle(worker, func(context.Context, *Job[int]) (int, error) { return 7, nil })
	b.start(worker)
	for range 3 {
		b.awaitTimer(clock, "sleep")
		clock.advance(levelDoubtTime)
	}
	b.awaitTimer(clock, "sleep")
	hasLeader.Store(true)
	clock.advance(recheckInterval)
	b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), 7)
}
