package trine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	errDown = errors.New("down")
	// thrice is a task whose retries are quick.
	thrice = Task[int, string]{MaxAttempts: 3, BackOff: BackOff{First: time.Millisecond}}
)

// effects notes the functions that have run.
type effects struct {
	mutex sync.Mutex
	names []string
}

// note returns how often this function has run.
func (e *effects) note(name string) int {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.names = append(e.names, name)
	return len(slices.DeleteFunc(slices.Clone(e.names), func(other string) bool { return other != name }))
}

// step fails with these errors in turn, and then works.
func (e *effects) step(ctx context.Context, name string, errs ...error) error {
	return errorOf(Step(ctx, name, func(context.Context) (int, error) {
		if runs := e.note(name); runs <= len(errs) {
			return 0, errs[runs-1]
		}
		return 0, nil
	}))
}

func (e *effects) branch(name string, errs ...error) func(context.Context) error {
	return func(ctx context.Context) error { return e.step(ctx, name, errs...) }
}

func (e *effects) String() string {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return strings.Join(e.names, " ")
}

// saga refunds an order that cannot be shipped.
func (e *effects) saga(shipErrs ...error) func(context.Context) error {
	return func(ctx context.Context) error {
		_ = e.step(ctx, "charge")
		if err := e.step(ctx, "ship", shipErrs...); err != nil {
			return errors.Join(err, e.step(context.WithoutCancel(ctx), "refund"))
		}
		return nil
	}
}

// flow starts a worker with a handler, and sends it a job.
func (b *bench) flow(handler func(context.Context) error) Sent {
	task := serve(b, thrice, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (string, error) { return "", handler(ctx) })
	return must(task.Send(b.ctx, b.Client, 0, &SendOpts{Unique: "order"}))
}

func (b *bench) runNow(job Ref) { b.ok(b.Do(b.ctx, "queue/run", job.ref().toWire(), nil)) }

// awaitWait waits until a job is suspended with this step.
func (b *bench) awaitWait(job Ref, name string) {
	b.until("the job waits in "+name, func() bool {
		var shown struct {
			State State
			Steps []step
		}
		b.ok(b.Do(b.ctx, "queue/state", job.ref().toWire(), &shown))
		return shown.State == StateDelayed && slices.ContainsFunc(shown.Steps, func(s step) bool { return s.Name == name })
	})
}

// callee starts a worker for a task in a queue of its own.
func (b *bench) callee(queue string, handler func(*Job[int]) (int, error)) Task[int, int] {
	task, worker := Task[int, int]{Name: "callee", Queue: queue}, NewWorker(b.Client, WorkerConfig{Concurrency: 1})
	task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) { return handler(job) })
	b.start(worker)
	return task
}

func signalBranch(name string) Branch[int] {
	return Branch[int]{name, func(ctx context.Context) (int, error) { return Wait[int](ctx, name, 0) }}
}

func TestAStepThatIsRetriedOrSnoozedIsNotCompensated(t *testing.T) {
	b, e := setUp(t), new(effects)
	b.reach(b.flow(e.saga(errDown, Snooze(0), Snooze(0), errDown)), StateDone)
	b.equal(e.String(), "charge ship ship ship ship ship")
}

func TestACompensatedStepNeverRunsAgain(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(e.saga(errDown, errDown, errDown))
	b.reach(job, StateDead)
	b.runNow(job)
	b.equal(b.reach(job, StateDead).Reason, "down")
	b.equal(e.String(), "charge ship ship ship refund")
}

func TestARedriveRunsAnUnhandledStepAndFindsTheSignalOfTheDeadJob(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		if err := All(ctx, e.branch("mail", Reject(errDown)), func(ctx context.Context) error { return Sleep(ctx, "beside", 0) }); err != nil {
			return err
		}
		return errorOf(Wait[int](ctx, "paid", 0))
	})
	b.reach(job, StateDead)
	must(b.Signal(b.ctx, JobRef{Queue: b.name, Unique: "order"}, "paid", 1))
	b.runNow(job)
	b.reach(job, StateDone)
	b.equal(e.String(), "mail mail")
}

func TestAFailedStepRunsAgainIfTheHandlerOrABranchSnoozes(t *testing.T) {
	b, e := setUp(t), new(effects)
	insist := func(ctx context.Context, name string) error {
		if e.step(ctx, name, Reject(errDown), Reject(errDown)) != nil {
			return Snooze(0)
		}
		return nil
	}
	snoozes := Branch[int]{"snoozes", func(ctx context.Context) (int, error) { return 0, insist(ctx, "poll") }}
	ends := Branch[int]{"ends", func(context.Context) (int, error) { return 0, nil }}
	b.reach(b.flow(func(ctx context.Context) error {
		if err := insist(ctx, "ask"); err != nil {
			return err
		}
		if All(ctx, func(ctx context.Context) error { return insist(ctx, "ship") }) != nil {
			return e.step(context.WithoutCancel(ctx), "refund")
		}
		label, _, err := First(ctx, "race", snoozes, ends)
		e.note(label)
		return err
	}), StateDone)
	b.equal(e.String(), "ask ask ask ship ship ship poll ends")
}

func TestAStepGetsAnAttemptForEachRoundOfALoopUntilItIsCompensated(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		defer e.note("left")
		for round := 1; e.step(ctx, "ship", errDown, errDown, errDown, errDown) != nil; round++ {
			if round == 4 {
				_ = e.step(ctx, "refund")
			}
		}
		return nil
	})
	b.has(b.reach(job, StateDead).Reason, "a loop keeps taking it")
	b.equal(e.String(), "ship left ship left ship left ship refund left")
}

func TestScatteredFailuresDoNotAddUp(t *testing.T) {
	b, e := setUp(t), new(effects)
	b.reach(b.flow(func(ctx context.Context) error {
		return errors.Join(e.step(ctx, "a", errDown, errDown), e.step(ctx, "b", errDown, errDown), e.step(ctx, "c", errDown))
	}), StateDone)
	b.equal(e.String(), "a a a b b b c c")
}

func TestAStepKnowsItsLastAttemptAndMiddlewareSeesEachFailure(t *testing.T) {
	b, e := setUp(t), new(effects)
	config := WorkerConfig{Middleware: func(ctx context.Context, job *JobInfo, next func(context.Context) error) error {
		err := next(ctx)
		e.note(fmt.Sprint(err, "/", job.IsLastAttempt()))
		return err
	}}
	task := serve(b, thrice, config, func(ctx context.Context, _ *Job[int]) (string, error) {
		_, err := Step(ctx, "ship", func(context.Context) (int, error) { return 0, errDown })
		return "", fmt.Errorf("ship:%v", err)
	})
	b.reach(must(task.Send(b.ctx, b.Client, 0, nil)), StateDead)
	b.equal(e.String(), "down/false down/false ship:down/true")
}

func TestAReplayGetsAnErrorWithTheSameMessageSentinelsAndFields(t *testing.T) {
	b, e := setUp(t), new(effects)
	errs := make(chan error, 2)
	job := b.flow(func(ctx context.Context) error {
		errs <- errorOf(StepWith(ctx, "read", &StepOpts{MaxAttempts: 1}, func(context.Context) (int, error) {
			e.note("read")
			return 0, fmt.Errorf("%w: %w: %w", io.EOF, errorOf(os.Open("missing")), ErrForbidden)
		}))
		return errorOf(Wait[int](ctx, "go", 0))
	})
	b.awaitWait(job, "go")
	must(b.Signal(b.ctx, job, "go", 1))
	original, replayed := next(b, errs), next(b, errs)
	var path *fs.PathError
	var code Code
	b.equal([]bool{errors.As(replayed, &path), errors.As(replayed, &code), errors.Is(replayed, errDown)}, []bool{true, true, false})
	b.equal([]any{replayed.Error(), path.Path, code, e.String()}, []any{original.Error(), "missing", ErrForbidden, "read"})
	b.is(replayed, io.EOF)
	b.is(path, fs.ErrNotExist)
}

func TestAnyErrorFitsItsStep(t *testing.T) {
	b := setUp(t)
	text := encodeError(fmt.Errorf("%s: %w", strings.Repeat("\x01é\xff", 9000), io.EOF), false, stepErrorBytesMax)
	b.equal(len(text) <= stepErrorBytesMax && json.Valid([]byte(text)), true)
	b.is(decodeError(text), io.EOF)
	b.equal(decodeError("no JSON").Error(), "no JSON")
	b.equal(decodeError(`{"type": "KeyError", "data": [1], "message": "of Python"}`).Error(), "of Python")
}

func TestADeployStartsNoCleanUpStep(t *testing.T) {
	b, e := setUp(t), new(effects)
	working, deploy := context.WithCancel(b.ctx)
	defer deploy()
	handler := func(ctx context.Context, _ *Job[int]) (string, error) {
		defer func() { _ = e.step(context.WithoutCancel(ctx), "destroy") }()
		return Step(ctx, "build", func(ctx context.Context) (string, error) {
			if e.note("build") > 1 {
				return "built", nil
			}
			deploy()
			<-ctx.Done()
			return "", errDown
		})
	}
	task, worker := Task[int, string]{Name: "task", Queue: b.name, MaxAttempts: 1}, NewWorker(b.Client, WorkerConfig{Grace: time.Millisecond})
	task.Handle(worker, handler)
	job := must(task.Send(b.ctx, b.Client, 0, nil))
	b.ok(worker.Run(working))
	serve(b, task, WorkerConfig{}, handler)
	b.reach(job, StateDone)
	b.equal(e.String(), "build build destroy")
}

func TestCompensationWaitsForABranchThatRetries(t *testing.T) {
	b, e := setUp(t), new(effects)
	b.reach(b.flow(func(ctx context.Context) error {
		_ = All(ctx, new(effects).branch("car", Reject(errDown)), e.branch("hotel", errDown))
		return e.step(ctx, "undo")
	}), StateDone)
	b.equal(e.String(), "hotel hotel undo")
}

func TestABranchThatWasLeftBehindStaysSoInEachRound(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		for _, round := range []string{"a", "b"} {
			_ = All(ctx, e.branch(round, Reject(errDown)), func(ctx context.Context) error {
				return errors.Join(errorOf(Wait[int](ctx, "go", 0)), e.step(ctx, "ship "+round))
			})
		}
		return errors.Join(e.step(ctx, "refund"), errorOf(Wait[int](ctx, "go", 0)))
	})
	b.awaitWait(job, "refund")
	must(b.Signal(b.ctx, job, "go", 1))
	b.reach(job, StateDone)
	b.equal(e.String(), "a b refund")
}

func TestFirstWorksInALoopAndTheEarliestOutcomeWins(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		for round := range 2 {
			label, value, err := First(ctx, fmt.Sprint("round", round), signalBranch(fmt.Sprint("remind", round)), signalBranch("paid"))
			if err != nil {
				return err
			}
			_ = e.step(ctx, fmt.Sprint(label, "=", value))
		}
		return nil
	})
	must(b.Signal(b.ctx, job, "remind0", 1))
	b.awaitWait(job, "remind1")
	b.ok(b.Do(b.ctx, "queue/set-flow", fields{"queue": b.name, "flow": "paused"}, nil))
	must(b.Signal(b.ctx, job, "paid", 2))
	// Ages have whole milliseconds.
	b.until("the first signal has an age", func() bool {
		var shown struct{ Steps []step }
		b.ok(b.Do(b.ctx, "queue/state", job.toWire(), &shown))
		return slices.ContainsFunc(shown.Steps, func(s step) bool { return s.Name == "paid" && s.AgeMs > 1 })
	})
	must(b.Signal(b.ctx, job, "remind1", 3))
	b.ok(b.Do(b.ctx, "queue/set-flow", fields{"queue": b.name, "flow": "open"}, nil))
	b.reach(job, StateDone)
	b.equal(e.String(), "remind0=1 paid=2")
}

func TestRunNowEndsABackOffAndNotTheSleepBesideIt(t *testing.T) {
	b, e := setUp(t), new(effects)
	slow := Task[int, string]{BackOff: BackOff{First: 10 * time.Minute}}
	task := serve(b, slow, WorkerConfig{}, func(ctx context.Context, _ *Job[int]) (string, error) {
		return "", All(ctx, e.branch("warn", errDown), func(ctx context.Context) error {
			return errors.Join(Sleep(ctx, "month", time.Hour), e.step(ctx, "delete"))
		})
	})
	job := must(task.Send(b.ctx, b.Client, 0, nil))
	b.reach(job, StateDelayed)
	b.runNow(job)
	b.reach(job, StateDelayed)
	b.equal(e.String(), "warn warn")
}

func TestABulkRetryLeavesACallThatWasGivenUp(t *testing.T) {
	b, e := setUp(t), new(effects)
	ship := b.callee(b.name+"ship", func(*Job[int]) (int, error) { return e.note("ship"), Reject(errDown) })
	b.reach(b.flow(func(ctx context.Context) error {
		_, _ = ship.Call(ctx, "ship", 0, nil)
		return e.step(ctx, "refund")
	}), StateDone)
	var retried struct{ Messages int }
	b.ok(b.Do(b.ctx, "queue/retry", fields{"queue": ship.Queue, "state": "dead"}, &retried))
	b.equal([]any{retried.Messages, e.String()}, []any{0, "ship refund"})
}

func TestEachCallCostsOneRequestAndNoCacheKey(t *testing.T) {
	const calls = 12
	b, requests := setUp(t), new(effects)
	var seen sync.Map
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		// A slow request is sent again, with the same receipt.
		request := peek(r)
		if _, isRepeated := seen.LoadOrStore(fmt.Sprint(r.URL.Path, request["receipt"], " ", request["name"]), true); !isRepeated {
			requests.note(r.URL.Path + ";")
		}
		node.ServeHTTP(w, r)
	})
	double := b.callee(b.name+"double", func(job *Job[int]) (int, error) {
		if job.Args == 0 {
			// A job that acknowledges itself is done too.
			return 0, b.Do(b.ctx, "queue/ack", job.delivery(), nil)
		}
		return 2 * job.Args, nil
	})
	var results [calls]atomic.Int64
	var branches []func(context.Context) error
	for i := range calls {
		branches = append(branches, func(ctx context.Context) error {
			result, err := double.Call(ctx, fmt.Sprint(i), i, nil)
			results[i].Store(int64(result))
			return err
		})
	}
	b.reach(b.flow(func(ctx context.Context) error { return All(ctx, branches...) }), StateDone)
	b.equal(results[7].Load(), int64(14))
	b.equal(strings.Count(requests.String(), "/step;"), calls)
	b.equal(strings.Count(requests.String(), "/finish-call;") >= calls-1, true)
}

func TestAResultThatIsTooLargeIsNeitherRepeatedNorCompensated(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		_, _ = Step(ctx, "large", func(context.Context) ([]byte, error) { return make([]byte, 1<<20+e.note("large")), nil })
		_ = e.step(context.WithoutCancel(ctx), "undo")
		return nil
	})
	b.has(b.reach(job, StateDead).Reason, "TooLarge")
	b.runNow(job)
	b.has(b.reach(job, StateDead).Reason, "rename the step")
	b.equal(e.String(), "large")
}

func TestAJobWithoutRoomSnoozesAndAStepTooManyDoesNotRun(t *testing.T) {
	b, e := setUp(t), new(effects)
	var isFull atomic.Bool
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/queue/resume-steps" {
			node.ServeHTTP(w, r)
			return
		}
		answer := fields{"steps": []step{}, "wait_ms": 600_000}
		if isFull.Load() {
			steps := make([]step, stepsMax)
			for i := range steps {
				steps[i].Name = fmt.Sprint(i)
			}
			answer = fields{"steps": steps}
		}
		_ = json.NewEncoder(w).Encode(answer)
	})
	job := b.flow(e.branch("more"))
	b.reach(job, StateDelayed)
	isFull.Store(true)
	b.runNow(job)
	b.has(b.reach(job, StateDead).Reason, "go on in a new job")
	b.equal(e.String(), "")
}

func TestTheQuotaOfStepsHoldsUpOnlyNewJobs(t *testing.T) {
	b := setUp(t)
	address, folder := b.guardedNode(`mode = "enforce"
		identity.admin = {may = ["queue:* *", "cache:* *"], shares = {job_data_bytes = 2000}}`)
	b.Client = b.connect(Config{URLs: []string{address}, TLS: must(LoadTLS(filepath.Join(folder, "admin.pem")))})
	b.awaitLevel()
	large := func(context.Context) (string, error) { return strings.Repeat("x", 3000), nil }
	task := serve(b, Task[int, int]{MaxAttempts: 1}, WorkerConfig{Concurrency: 1}, func(ctx context.Context, _ *Job[int]) (int, error) {
		return 0, errors.Join(errorOf(Step(ctx, "load", large)), errorOf(Wait[int](ctx, "go", 0)), errorOf(Step(ctx, "render", large)))
	})
	jobs := must(task.SendMany(b.ctx, b.Client, []int{0, 1}, nil))
	b.has(b.reach(jobs[1], StateDelayed).Summary, "job_data_bytes")
	must(b.Signal(b.ctx, jobs[0], "go", 1))
	b.reach(jobs[0], StateDone)
}

func TestARefusedRequestStartsNoCompensation(t *testing.T) {
	b, e := setUp(t), new(effects)
	job := b.flow(func(ctx context.Context) error {
		_, _ = Task[int, int]{Name: "task", Queue: strings.Repeat("q", 2000)}.Call(ctx, "ship", 0, nil)
		_ = e.step(context.WithoutCancel(ctx), "refund")
		return nil
	})
	b.reach(job, StateDead)
	b.equal(e.String(), "")
}

func TestSnoozesAfterAFinalFailureEndUntilARedrive(t *testing.T) {
	b, e := setUpLong(t), new(effects)
	var polls atomic.Int64
	job := b.flow(func(ctx context.Context) error {
		if e.saga(Reject(errDown))(ctx) != nil && polls.Add(1) < 105 {
			return Snooze(0)
		}
		return nil
	})
	b.has(b.reach(job, StateDead).Reason, "snooze inside a step")
	b.runNow(job)
	b.reach(job, StateDone)
	b.equal(e.String(), "charge ship refund")
}

func TestAReplayMayNotSkipACompensationThatHasBegun(t *testing.T) {
	for _, otherWay := range []string{"ends", "mails"} {
		t.Run(otherWay, func(t *testing.T) {
			b, e := setUp(t), new(effects)
			var isCorrected atomic.Bool
			job := b.flow(func(ctx context.Context) error {
				err := e.step(ctx, "ship", errDown, errDown, errDown)
				if err == errDown || (isCorrected.Load() && errors.Is(err, errDown)) {
					return e.step(ctx, "refund", Snooze(0))
				}
				if otherWay == "mails" {
					return e.step(ctx, "mail")
				}
				return nil
			})
			b.has(b.reach(job, StateDead).Reason, "not with ==")
			isCorrected.Store(true)
			b.runNow(job)
			b.reach(job, StateDone)
			b.equal(e.String(), "ship ship ship refund refund")
		})
	}
}

func TestManyLargeFailuresLeaveRoomForTheirCompensation(t *testing.T) {
	b, e := setUpLong(t), new(effects)
	large := Reject(&fs.PathError{Op: "ship", Path: strings.Repeat("x", 9000), Err: io.EOF})
	lastErrs := make(chan error, 2)
	b.reach(b.flow(func(ctx context.Context) (err error) {
		for parcel := range 80 {
			err = e.step(ctx, fmt.Sprint(parcel), large)
		}
		lastErrs <- err
		return e.step(ctx, "refund", Snooze(0))
	}), StateDone)
	first, replayed := next(b, lastErrs), next(b, lastErrs)
	var path *fs.PathError
	b.equal([]any{replayed.Error(), errors.As(replayed, &path) && path.Op == "ship"}, []any{first.Error(), true})
	b.is(replayed, io.EOF)
}
