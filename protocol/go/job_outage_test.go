package trine

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"
)

// runCall runs a job with one attempt, whose handler makes a call, directly or in a step. A second run succeeds.
func (b *bench) runCall(isInStep bool, call func(context.Context) error) error {
	hasRun := make(chan struct{})
	once := func(ctx context.Context) (int, error) {
		select {
		case <-hasRun:
			return 0, nil
		default:
			defer close(hasRun)
			return 0, call(ctx)
		}
	}
	task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) {
		if isInStep {
			return Step(ctx, "call", once)
		}
		return once(ctx)
	})
	return errorOf(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil))))
}

func TestOnlyAnOutageOfTheOwnClusterSavesAnAttempt(t *testing.T) {
	for place, isInStep := range map[string]bool{"handler": false, "step": true} {
		t.Run("a wrong address in a "+place, func(t *testing.T) {
			b := setUp(t)
			other := b.through(func(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) })
			err := b.runCall(isInStep, func(ctx context.Context) error { return other.Do(ctx, "cache/get", fields{"key": "a"}, nil) })
			b.equal(err != nil && strings.Contains(err.Error(), "Unreachable"), true)
		})
		t.Run("a short deadline in a "+place, func(t *testing.T) {
			b := setUp(t)
			hasty := b.connect(Config{Timeout: time.Nanosecond})
			err := b.runCall(isInStep, func(ctx context.Context) error { return hasty.Do(ctx, "cache/get", fields{"key": "a"}, nil) })
			b.equal(err != nil && strings.Contains(err.Error(), "Unreachable"), true)
		})
		t.Run("another group without a leader in a "+place, func(t *testing.T) {
			b := setUp(t)
			b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path != "/v1/cache/get" {
					node.ServeHTTP(w, r)
					return
				}
				w.WriteHeader(http.StatusServiceUnavailable)
				_, _ = w.Write([]byte(`{"code": "OutcomeUnknown", "outcome": "unknown", "detail": "the leader is gone"}`))
			})
			second := b.connect(Config{URLs: b.config.URLs})
			b.ok(b.runCall(isInStep, func(ctx context.Context) error { return second.Do(ctx, "cache/get", fields{"key": "a"}, nil) }))
		})
	}
}

func TestOnlyALockThatIsLostInAnOutageSavesAnAttempt(t *testing.T) {
	// run returns the error of a job that waits for the loss of its lock, whose renewals get this answer.
	run := func(b *bench, status int, answer string) error {
		b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path != "/v1/lock/renew" {
				node.ServeHTTP(w, r)
				return
			}
			w.WriteHeader(status)
			_, _ = w.Write([]byte(answer))
		})
		return b.runCall(false, func(ctx context.Context) error {
			return b.WithLock(ctx, b.name, nil, func(ctx context.Context, _ *Lock) error {
				<-ctx.Done()
				return ctx.Err()
			})
		})
	}
	t.Run("an outage", func(t *testing.T) {
		b := setUp(t)
		b.ok(run(b, http.StatusServiceUnavailable, `{"code": "NoLeader", "outcome": "not_done", "detail": "an election"}`))
	})
	t.Run("a forced release", func(t *testing.T) {
		b := setUp(t)
		err := run(b, http.StatusConflict, `{"code": "LockNotHeld", "outcome": "refused", "detail": "it is free"}`)
		b.equal(err != nil && strings.Contains(err.Error(), "LockNotHeld"), true)
	})
}
