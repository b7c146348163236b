package trine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestTheCacheOfStepsDropsTheOldestJobs(t *testing.T) {
	b := setUp(t)
	value := make([]byte, stepCacheBytesMax)
	ofJob := func(id uint64, bytes int) *resumedSteps {
		resumed := &resumedSteps{job: jobKey{id: id}, steps: map[stepID]step{}}
		resumed.put(step{Name: "a", Value: payload{bytes: value[:1]}})
		resumed.put(step{Name: "a", Value: payload{bytes: value[:bytes-stepOwnBytes-len("a")]}})
		return resumed
	}
	var cache stepCache
	for _, id := range []uint64{1, 2, 3, 4, 1, 5} {
		cache.keep(ofJob(id, stepCacheBytesMax/4))
	}
	cache.keep(ofJob(6, stepCacheBytesMax+1))
	b.equal(cache.bytes, stepCacheBytesMax)
	var kept []uint64
	for id := range uint64(7) {
		if cache.take(jobKey{id: id}) != nil {
			kept = append(kept, id)
		}
	}
	b.equal([]any{kept, cache.bytes}, []any{[]uint64{1, 3, 4, 5}, 0})
}

func TestAWorkerFetchesEachOutcomeOnceAndForgetsAJobThatEnds(t *testing.T) {
	const rounds = 5
	for _, end := range []error{nil, Reject(errDown), errDown} {
		t.Run(fmt.Sprintf("%T", end), func(t *testing.T) {
			b, fetched := setUp(t), new(effects)
			client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path != "/v1/queue/resume-steps" {
					node.ServeHTTP(w, r)
					return
				}
				answer := httptest.NewRecorder()
				node.ServeHTTP(answer, r)
				var page stepsPage
				_ = json.Unmarshal(answer.Body.Bytes(), &page)
				for _, stored := range page.Steps {
					fetched.note(stored.Name)
				}
				w.WriteHeader(answer.Code)
				_, _ = answer.Body.WriteTo(w)
			})
			// A slow request is not sent again.
			stopClock(&client.clock)
			task, worker := Task[int, int]{Name: "task", Queue: b.name, MaxAttempts: 1, Keep: time.Hour}, NewWorker(client, WorkerConfig{Visibility: time.Hour})
			caches, runs := make(chan *stepCache, 1), new(effects)
			task.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
				run := runs.note("run")
				for round := range min(run, rounds) {
					value, err := Step(ctx, fmt.Sprint(round), func(context.Context) (int, error) { return run, nil })
					if err != nil || value != round+1 {
						return 0, Reject(fmt.Errorf("step %d has %d: %w", round, value, err))
					}
				}
				if run <= rounds {
					return 0, Snooze(0)
				}
				caches <- &job.attempt.in.stepCache
				return 0, end
			})
			b.start(worker)
			must(task.Send(b.ctx, b.Client, 0, nil))
			cache := next(b, caches)
			b.equal(fetched.String(), strings.Join(numbers(rounds), " "))
			b.until("the job is reported", func() bool {
				counts := must(b.Queue(b.name).Counts(b.ctx))
				return counts.Running+counts.Waiting+counts.Delayed == 0
			})
			b.until("the cache is empty", func() bool {
				cache.mutex.Lock()
				defer cache.mutex.Unlock()
				return cache.order.Len() == 0
			})
		})
	}
}

func TestKnownStepsAgeOrAreForgottenAsThePagesSay(t *testing.T) {
	b := setUp(t)
	const fresh = `{"steps": [{"kind": "run", "name": "fresh", "age_ms": 1}], "version": "new"`
	pages := map[string]string{
		"kept 0": `{"steps": [], "version": "new", "aged_ms": 30, "next": 7}`, "kept 7": fresh + `, "aged_ms": 31}`,
		"void 0": fresh + "}", " 0": fresh + "}",
		"torn 0": `{"steps": [], "version": "new", "aged_ms": 30, "next": 7}`, "torn 7": `{"steps": []}`,
	}
	client := b.through(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if r.URL.Path == "/v1/queue/resume-steps" {
			request := peek(r)
			known, _ := request["known"].(string)
			fmt.Fprint(w, pages[fmt.Sprint(known, " ", request["from"])])
		}
	})
	h := &history{job: &JobInfo{client: client}, lease: &lease{ctx: b.ctx}}
	for version, want := range map[string]map[string]int64{"kept": {"old": 35, "fresh": 1}, "void": {"fresh": 1}, "torn": {"fresh": 1}} {
		known := &resumedSteps{version: version, steps: map[stepID]step{}}
		known.put(step{Kind: "run", Name: "old", AgeMs: 5})
		resumed := must(h.resume(b.ctx, known))
		ages := map[string]int64{}
		for id, stored := range resumed.steps {
			ages[id.name] = stored.AgeMs
		}
		b.equal([]any{resumed.version, ages}, []any{"new", want})
	}
}
