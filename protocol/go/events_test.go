package trine

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// told returns a line for each item of a stream, up to its end.
func (b *bench) told(events iter.Seq2[Event, error]) (lines []string) {
	b.Helper()
	for event, err := range events {
		b.ok(err)
		lines = append(lines, describe(event))
	}
	return lines
}

func describe(event Event) string {
	return fmt.Sprintf("%d %s %s:%s%s", event.Offset, event.Kind, event.Step, []byte(event.Value), event.State)
}

// shown returns the values that a page would show once the job has ended, by the part of the job that has emitted them.
func (b *bench) shown(job Ref) map[string][]string {
	b.Helper()
	values := map[string][]string{}
	for event, err := range b.Queue(b.name).Events(b.ctx, job, 0) {
		b.ok(err)
		switch event.Kind {
		case EventValue:
			values[event.Step] = append(values[event.Step], string(event.Value))
		case EventRestart:
			delete(values, event.Step)
		}
	}
	return values
}

func emitNumbers(ctx context.Context, count int) error {
	for number := range count {
		if err := Emit(ctx, number); err != nil {
			return err
		}
	}
	return nil
}

func numbers(count int) (texts []string) {
	for number := range count {
		texts = append(texts, fmt.Sprint(number))
	}
	return texts
}

func TestAReaderGoesOnAtAnotherNodeAndFromAnOffset(t *testing.T) {
	b := setUp(t)
	b.declare(fields{"partitions": 3})
	hasRead := make(chan struct{})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (int, error) {
		first := Emit(ctx, "before")
		<-hasRead
		return 0, errors.Join(first, Emit(ctx, "after"))
	})
	var isDown atomic.Bool
	var lostPages atomic.Int64
	failing := b.standIn(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if !isDown.Load() {
			node.ServeHTTP(w, r)
			return
		}
		if r.URL.Path == "/v1/queue/events" {
			lostPages.Add(1)
			node.ServeHTTP(httptest.NewRecorder(), r)
		}
		panic(http.ErrAbortHandler)
	})
	// The second node is away at first, so the reader has to begin at the one that fails.
	spare := b.standIn(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if lostPages.Load() == 0 {
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	reader := b.connect(Config{URLs: []string{failing, spare}})
	sent := must(task.Send(b.ctx, b.Client, 0, &SendOpts{Unique: "chat"}))
	var lines []string
	for event, err := range task.Events(b.ctx, reader, JobRef{Unique: "chat"}, 0) {
		b.ok(err)
		lines = append(lines, describe(event))
		if !isDown.Swap(true) {
			close(hasRead)
		}
	}
	b.equal(lines, []string{`1 value :"before"`, `2 value :"after"`, "2 end :done"})
	b.equal(lostPages.Load() > 0, true)
	b.equal(b.told(task.Events(b.ctx, reader, sent, 1)), lines[1:])
}

func TestAReaderEndsWithItsContextOrAnError(t *testing.T) {
	b := setUp(t)
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/events" {
			cancel()
			swallow(r)
			return
		}
		node.ServeHTTP(w, r)
	})
	onlyError := func(events iter.Seq2[Event, error]) error {
		var errs []error
		for _, err := range events {
			errs = append(errs, err)
		}
		b.equal(len(errs), 1)
		return errs[0]
	}
	task := Task[int, int]{Name: "task", Queue: b.name}
	sent := must(task.Send(b.ctx, b.Client, 0, nil))
	b.is(onlyError(task.Events(ctx, client, sent, 0)), context.Canceled)
	b.is(onlyError(task.Events(b.ctx, b.Client, JobRef{}, 0)), ErrInvalidArgument)
	b.is(onlyError(task.Events(b.ctx, b.Client, JobRef{Unique: "none"}, 0)), ErrNoSuchJob)
	b.is(Emit(b.ctx, "outside a job"), ErrInvalidArgument)
}

func TestAReaderIsToldWhatItHasMissed(t *testing.T) {
	b := setUp(t)
	client := b.through(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		fmt.Fprint(w, `{"missed": 5, "events": [{"offset": 8, "step": "ask", "restart": true}], "after": 8, "ended": true, "state": "dead"}`)
	})
	var events []Event
	for event, err := range client.Queue(b.name).Events(b.ctx, JobRef{ID: 1}, 2) {
		b.ok(err)
		events = append(events, event)
	}
	b.equal(events, []Event{
		{Offset: 7, Kind: EventMissed, Count: 5}, {Offset: 8, Kind: EventRestart, Step: "ask"}, {Offset: 8, Kind: EventEnd, State: StateDead},
	})
}

func TestEventsAreStoredOnceAlthoughAnswersAreLost(t *testing.T) {
	b := setUp(t)
	var requests atomic.Int64
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/emit" && requests.Add(1)%2 == 1 {
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	job := b.flow(func(ctx context.Context) error { return emitNumbers(ctx, 600) })
	b.equal(b.shown(job), map[string][]string{"": numbers(600)})
}

func TestEventsAtAFullQuotaAreRetriedAfterABackOff(t *testing.T) {
	b := setUp(t)
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/emit" {
			http.Error(w, `{"code": "TooLarge", "outcome": "refused"}`, http.StatusRequestEntityTooLarge)
			return
		}
		node.ServeHTTP(w, r)
	})
	task := serve(b, Task[string, int]{MaxAttempts: 2}, WorkerConfig{}, func(ctx context.Context, job *Job[string]) (int, error) {
		switch {
		case job.Attempt > 1:
			return 0, nil
		case job.Args == "step":
			return Step(ctx, "ask", func(ctx context.Context) (int, error) { return 0, Emit(ctx, "word") })
		case job.Args == "sleep":
			return 0, errors.Join(Emit(ctx, "word"), Sleep(ctx, "night", time.Hour))
		}
		return 0, Emit(ctx, "word")
	})
	for _, job := range must(task.SendMany(b.ctx, b.Client, []string{"step", "sleep", "return"}, nil)) {
		b.reach(job, StateDone)
	}
}

func TestEmitWaitsWhileItsBufferIsFull(t *testing.T) {
	for name, filling := range map[string]struct {
		value any
		count int
	}{"events": {0, bufferedEventsMax}, "bytes": {strings.Repeat("x", eventBytesMax-2), bufferedBytesMax / eventBytesMax}} {
		t.Run(name, func(t *testing.T) {
			b := setUp(t)
			isFull := make(chan struct{})
			b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path == "/v1/queue/emit" {
					select {
					case <-isFull:
					case <-b.ctx.Done():
					}
				}
				node.ServeHTTP(w, r)
			})
			var accepted atomic.Int64
			job := b.flow(func(ctx context.Context) error {
				// With a context that has ended, Emit fails exactly when it would have to wait.
				impatient, cancel := context.WithCancel(ctx)
				cancel()
				for Emit(impatient, filling.value) == nil && accepted.Load() <= bufferedEventsMax {
					accepted.Add(1)
				}
				close(isFull)
				return Emit(ctx, filling.value)
			})
			b.equal(len(b.shown(job)[""]), filling.count+1)
			b.equal(accepted.Load(), int64(filling.count))
		})
	}
}

func TestRefusedEventsFailTheAttemptAndNotTheStep(t *testing.T) {
	b, e := setUp(t), new(effects)
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/queue/emit" {
			http.Error(w, `{"code": "InvalidArgument", "outcome": "refused", "hint": "needs_level"}`, http.StatusBadRequest)
			return
		}
		node.ServeHTTP(w, r)
	})
	task := serve(b, Task[bool, int]{MaxAttempts: 1}, WorkerConfig{}, func(ctx context.Context, job *Job[bool]) (int, error) {
		if isInStep := job.Args; !isInStep {
			return 0, Emit(ctx, "last words")
		}
		_, _ = Step(ctx, "ask", func(ctx context.Context) (int, error) { return 0, Emit(ctx, "word") })
		return 0, e.step(context.WithoutCancel(ctx), "refund")
	})
	for _, job := range must(task.SendMany(b.ctx, b.Client, []bool{false, true}, nil)) {
		b.has(b.reach(job, StateDead).Reason, "the events of the job are not stored")
		var shown struct{ Steps []step }
		b.ok(b.Do(b.ctx, "queue/state", job.toWire(), &shown))
		b.equal(len(shown.Steps), 0)
	}
	b.equal(e.String(), "")
}

func TestEmitFailsOnceItsJobIsLostOrOver(t *testing.T) {
	b := setUp(t)
	contexts, errs := make(chan context.Context, 1), make(chan error, 1)
	task := serve(b, Task[bool, int]{}, WorkerConfig{}, func(ctx context.Context, job *Job[bool]) (_ int, err error) {
		if isCancelled := job.Args; !isCancelled {
			contexts <- context.WithoutCancel(ctx)
			return 0, nil
		}
		err = b.Cancel(b.ctx, job)
		for err == nil {
			err = Emit(ctx, "word")
		}
		errs <- err
		return 0, err
	})
	must(task.Send(b.ctx, b.Client, true, nil))
	b.is(next(b, errs), ErrLost)
	b.reach(must(task.Send(b.ctx, b.Client, false, nil)), StateDone)
	b.is(Emit(next(b, contexts), "late"), ErrInvalidArgument)
}

func TestEachBranchNamesItsEventsAndAReplayLosesNone(t *testing.T) {
	b, e := setUp(t), new(effects)
	say := func(ctx context.Context, name string) error { return errors.Join(e.step(ctx, name), Emit(ctx, name)) }
	job := b.flow(func(ctx context.Context) error {
		err := errors.Join(say(ctx, "plan"), All(ctx, func(ctx context.Context) error {
			return errors.Join(say(ctx, "car"), say(ctx, "keys"))
		}, func(ctx context.Context) error {
			return errors.Join(say(ctx, "hotel"), errorOf(Wait[int](ctx, "paid", 0)), Emit(ctx, "paid"), e.step(ctx, "book"))
		}))
		return errors.Join(err, Emit(ctx, "both"))
	})
	b.awaitWait(job, "paid")
	must(b.Signal(b.ctx, job, "paid", 1))
	b.equal(b.shown(job), map[string][]string{
		"after plan": {`"plan"`}, "after car": {`"car"`}, "after keys": {`"keys"`}, "after hotel": {`"hotel"`},
		"after paid": {`"paid"`}, "after book": {`"both"`},
	})
}

func TestAReplayWithMoreEventsThanItCanHoldRestartsThem(t *testing.T) {
	const count = bufferedEventsMax + 10
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		return errors.Join(e.step(ctx, "plan"), emitNumbers(ctx, count), e.step(ctx, "ask", errDown))
	})
	b.equal(b.shown(job), map[string][]string{"after plan": numbers(count)})
}

func TestAWorkerThatMayOnlyTakeStoresProgressEventsAndTracebacks(t *testing.T) {
	s := openShop(t, `may = ["queue:take *"]`)
	task := Task[int, int]{Name: "task", Queue: "pay", MaxAttempts: 2, BackOff: BackOff{First: time.Millisecond}}
	client := s.as("shop")
	log := s.logOf(client)
	worker := NewWorker(client, WorkerConfig{})
	task.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
		// The numbers of the saves start again in each attempt.
		for left := 3 - job.Attempt; left > 0; left-- {
			if err := job.SaveProgress(ctx, 10*job.Attempt+left); err != nil {
				t.Error(err)
			}
		}
		return 0, errors.Join(Emit(ctx, job.Attempt), errDown)
	})
	s.start(worker)
	sent := must(task.Send(s.ctx, s.Client, 0, nil))
	s.equal(s.told(task.Events(s.ctx, client, sent, 0)), []string{"1 value :1", "2 restart :", "3 value :2", "3 end :dead"})
	dead := must(s.Status(s.ctx, sent))
	s.equal(string(dead.Progress), "21")
	s.has(dead.Traceback, "in the handler")
	s.equal(strings.Contains(log(), "permission"), false)
}
