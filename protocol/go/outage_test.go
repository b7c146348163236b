package trine

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

func TestALongPollThatARestartEndsIsNoOutage(t *testing.T) {
	for code, isOutage := range map[string]bool{"ShuttingDown": false, "NoLeader": true} {
		t.Run(code, func(t *testing.T) {
			b := setUp(t)
			var tries atomic.Int64
			clock := takeOver(&b.clock)
			client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path == "/healthz" || tries.Add(1) > 2 {
					node.ServeHTTP(w, r)
					return
				}
				peek(r)
				if tries.Load() == 2 {
					clock.advance(failoverTime)
				}
				w.WriteHeader(http.StatusServiceUnavailable)
				fmt.Fprintf(w, `{"code": %q, "outcome": "not_done"}`, code)
			})
			client.clock = b.clock
			var log bytes.Buffer
			client.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
			b.ok(client.do(b.ctx, call{request: wire.CacheGet{Key: b.name}, wait: patience, retryForever: true}, nil))
			b.equal(strings.Contains(log.String(), "no node serves"), isOutage)
		})
	}
}

func TestAJobThatCannotBeExtendedGoesBackWithoutUsingAnAttempt(t *testing.T) {
	b := setUp(t)
	// A refusal stands in for an outage, so that the receipt stays valid however slow the test is.
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/queue/extend" {
			node.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, `{"code": "Forbidden", "outcome": "refused"}`)
	})
	task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}
	worker := NewWorker(client, WorkerConfig{Visibility: time.Hour})
	var hasRun atomic.Bool
	task.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
		if !hasRun.Swap(true) {
			<-ctx.Done()
		}
		return job.Attempt, ctx.Err()
	})
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.start(worker)
	attempt, err := task.Result(b.ctx, b.Client, sent)
	b.ok(err)
	b.equal(attempt, 1)
}

func TestACallOutlastsTheClientsTimeoutButNotADrainingQueue(t *testing.T) {
	b := setUp(t)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/queue/step" {
			node.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"code": "QueueDraining", "outcome": "not_done"}`)
	})
	client.config.Timeout = time.Nanosecond
	task := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1}
	worker := NewWorker(client, WorkerConfig{})
	task.Handle(worker, func(ctx context.Context, _ *Job[int]) (int, error) { return task.Call(ctx, "again", 0, nil) })
	b.start(worker)
	b.has(b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead).Reason, "QueueDraining")
}
