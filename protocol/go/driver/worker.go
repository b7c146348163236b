package main

// This file is the worker of the driver. A scenario sends it jobs whose argument is a list of acts, such as "fail" or
// "sleep". The handler performs them with the public API, and prints events for the scenario to check.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"trine.example/trine"
)

// A script is the one argument of the tasks whose handler is play.
type script = [1]order

// labelled has the arguments by name of the tasks strict and lenient.
type labelled struct {
	Label string `json:"label"`
}

// A payment is the value of the steps that have a type.
type payment struct {
	ID    int64   `json:"id"`
	Rate  float64 `json:"rate"`
	Cards []card  `json:"cards"`
}

type card struct {
	Brand string `json:"brand"`
}

func work(queues, concurrency, graceMs string) error {
	slots, slotsErr := strconv.Atoi(concurrency)
	grace, graceErr := strconv.Atoi(graceMs)
	if err := errors.Join(slotsErr, graceErr); err != nil {
		return err
	}
	config := trine.WorkerConfig{Queues: map[string]int{}, Grace: millis(grace)}
	for queue := range strings.SplitSeq(queues, ",") {
		config.Queues[queue] = slots
	}
	// The worker serves each task on all its queues, so the tasks need none.
	worker := trine.NewWorker(client, config)
	task[any]("", "empty").Handle(worker, func(context.Context, *trine.Job[any]) (any, error) { return nil, nil })
	task[any]("", "echo").Handle(worker, echo)
	if os.Getenv("DRIVER_RELEASE") == "2" {
		task[any]("", "added").Handle(worker, echo)
	}
	for _, name := range []string{"play", "brief", "timed"} {
		task[script]("", name).Handle(worker, play)
	}
	for _, name := range []string{"strict", "lenient"} {
		task[labelled]("", name).Handle(worker, returnLabel)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return worker.Run(ctx)
}

func echo(_ context.Context, job *trine.Job[any]) (any, error) { return job.Args, nil }

func returnLabel(_ context.Context, job *trine.Job[labelled]) (any, error) {
	player{job.JobInfo, job.Args.Label}.sayStarted()
	return job.Args.Label, nil
}

func play(ctx context.Context, job *trine.Job[script]) (any, error) {
	p := player{job.JobInfo, job.Args[0].Label}
	p.sayStarted()
	return p.perform(ctx, job.Args[0].Acts)
}

// A player performs the acts of one job. Its events have the label, by which the scenario knows that job.
type player struct {
	*trine.JobInfo
	label string
}

func (p player) sayStarted() {
	started := object{}
	if parent, ok := p.Headers["traceparent"]; ok {
		started["traceparent"] = parent
	}
	p.say("started", started)
}

func (p player) say(event string, more object) {
	line := object{"event": event, "label": p.label, "attempt": p.Attempt, "token": strconv.FormatUint(p.Token, 10)}
	maps.Copy(line, more)
	say(line)
}

func (p player) perform(ctx context.Context, acts []order) (values []any, err error) {
	values = make([]any, len(acts))
	for i, act := range acts {
		values[i], err = p.act(ctx, act)
		if err != nil {
			return nil, err
		}
	}
	return values, nil
}

func (p player) act(ctx context.Context, o order) (_ any, err error) {
	switch o.Do {
	case "pause":
		time.Sleep(millis(o.Ms))
	case "gate":
		if err = awaitGate(ctx, o.Gate); err != nil {
			p.say("stopped", nil)
		}
	case "block":
		for !isOpen(o.Gate) {
		}
	case "crash":
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	case "hang":
		select {}
	case "fail":
		if o.Cut {
			// Half a character makes the text invalid UTF-8.
			o.Text += "😀"[:2]
		}
		if o.Until == 0 || p.Attempt < o.Until {
			err = errors.New(o.Text)
		}
	case "reject":
		err = trine.Reject(errors.New(o.Text))
	case "add":
		var sum int64
		sum, err = client.Cache.Add(ctx, o.Key, 1, &trine.WriteOpts{If: p.JobInfo})
		if err == nil {
			p.say("added", object{"sum": sum})
		}
	case "send":
		_, err = task[any](o.Queue, o.Task).Send(ctx, client, o.Arg, nil)
	case "lock":
		err = client.WithLock(ctx, o.Lock, nil, func(context.Context, *trine.Lock) error { return nil })
	case "bookmark":
		var progress any
		err = p.LoadProgress(ctx, &progress)
		return progress, err
	case "save":
		err = p.SaveProgress(ctx, o.Value)
	case "snooze":
		err = trine.Snooze(millis(o.Ms))
	default:
		return p.takeSteps(ctx, o)
	}
	return nil, err
}

// takeSteps performs the acts of workflows.
func (p player) takeSteps(ctx context.Context, o order) (_ any, err error) {
	switch o.Do {
	case "step":
		return p.step(ctx, o)
	case "emit":
		if o.Length > 0 {
			return nil, trine.Emit(ctx, strings.Repeat("x", o.Length))
		}
		err = trine.Emit(ctx, o.Value)
	case "patched":
		return trine.Patched(ctx, o.Name)
	case "charge":
		return trine.Step(ctx, o.Name, func(context.Context) (payment, error) {
			return payment{ID: math.MaxInt64, Rate: 0.9856906946328695, Cards: []card{}}, nil
		})
	case "sleep":
		err = trine.Sleep(ctx, o.Name, millis(o.Ms))
	case "wait":
		if o.Typed {
			return trine.Wait[payment](ctx, o.Name, 0)
		}
		value, err := trine.Wait[any](ctx, o.Name, millis(o.TimeoutMs))
		if errors.Is(err, trine.ErrNoSignal) {
			return "timed out", nil
		}
		return value, err
	case "call":
		opts := &trine.SendOpts{Detached: o.Detached}
		if o.Typed {
			return trine.Task[any, payment]{Name: o.Task, Queue: o.Queue}.Call(ctx, o.Name, o.Arg, opts)
		}
		return task[any](o.Queue, o.Task).Call(ctx, o.Name, o.Arg, opts)
	case "map":
		return mapArgs(ctx, o)
	case "is_last":
		isLast := p.IsLastAttempt()
		p.say("asked", object{"last": isLast})
		return isLast, nil
	case "try":
		return p.try(ctx, o)
	case "all":
		return p.all(ctx, o.Branches)
	case "first":
		return p.first(ctx, o.Name, o.Branches)
	default:
		err = fmt.Errorf("no act %q", o.Do)
	}
	return nil, err
}

func (p player) step(ctx context.Context, o order) (any, error) {
	value, err := trine.StepWith(ctx, o.Name, &trine.StepOpts{MaxAttempts: o.Attempts}, func(ctx context.Context) (any, error) {
		p.say("step", object{"name": o.Name, "key": trine.IdempotencyKey(ctx)})
		_, err := p.perform(ctx, o.Acts)
		if o.Length > 0 {
			return strings.Repeat("x", o.Length), err
		}
		return os.Getenv("DRIVER_NAME"), err
	})
	if text, isText := value.(string); isText && o.Length > 0 {
		return len(text), err
	}
	return value, err
}

func mapArgs(ctx context.Context, o order) ([]object, error) {
	items := make([]any, len(o.Args))
	for i, arg := range o.Args {
		items[i] = arg
	}
	opts := &trine.MapOpts{AtOnce: o.AtOnce, SendOpts: trine.SendOpts{Detached: o.Detached}}
	outcomes, err := task[any](o.Queue, o.Task).Map(ctx, o.Name, items, opts)
	shown := make([]object, len(outcomes))
	for i, outcome := range outcomes {
		shown[i] = object{"value": outcome.Value}
		var ended *trine.JobError
		if errors.As(outcome.Err, &ended) {
			shown[i] = object{"error": ended.Reason}
		}
	}
	return shown, err
}

func (p player) try(ctx context.Context, o order) ([]any, error) {
	values, failure := p.perform(ctx, o.Acts)
	if failure == nil {
		return values, nil
	}
	values, err := p.perform(ctx, o.Catch)
	if err == nil && o.Rethrow {
		return nil, failure
	}
	return values, err
}

func (p player) all(ctx context.Context, orders []order) ([]any, error) {
	values := make([]any, len(orders))
	var functions []func(context.Context) error
	for i, o := range orders {
		functions = append(functions, func(ctx context.Context) (err error) {
			values[i], err = p.perform(ctx, o.Acts)
			return err
		})
	}
	return values, trine.All(ctx, functions...)
}

func (p player) first(ctx context.Context, name string, orders []order) ([]any, error) {
	var branches []trine.Branch[[]any]
	for _, o := range orders {
		run := func(ctx context.Context) ([]any, error) { return p.perform(ctx, o.Acts) }
		branches = append(branches, trine.Branch[[]any]{Label: o.Label, Run: run})
	}
	label, values, err := trine.First(ctx, name, branches...)
	return []any{label, values}, err
}
