package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"trine.example/trine"
)

// A script is the one argument of the tasks that play.
type script = [1]order

func work(queue, concurrency, graceMs string) error {
	slots, slotsErr := strconv.Atoi(concurrency)
	grace, graceErr := strconv.Atoi(graceMs)
	if err := errors.Join(slotsErr, graceErr); err != nil {
		return err
	}
	worker := trine.NewWorker(client, trine.WorkerConfig{Concurrency: slots, Grace: millis(grace)})
	task[any](queue, "empty").Handle(worker, func(context.Context, *trine.Job[any]) (any, error) { return nil, nil })
	task[any](queue, "echo").Handle(worker, func(_ context.Context, job *trine.Job[any]) (any, error) { return job.Args, nil })
	task[script](queue, "play").Handle(worker, play)
	task[script](queue, "brief").Handle(worker, play)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return worker.Run(ctx)
}

type player struct{ *trine.Job[script] }

func play(ctx context.Context, job *trine.Job[script]) (any, error) {
	started := object{}
	if parent, ok := job.Headers["traceparent"]; ok {
		started["traceparent"] = parent
	}
	player{job}.say("started", started)
	return player{job}.perform(ctx, job.Args[0].Acts)
}

func (p player) say(event string, more object) {
	line := object{"event": event, "label": p.Args[0].Label, "attempt": p.Attempt, "token": strconv.FormatUint(p.Token, 10)}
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
		sum, err = client.Cache.Add(ctx, o.Key, 1, &trine.WriteOpts{If: p.Job})
		if err == nil {
			p.say("added", object{"sum": sum})
		}
	case "send":
		_, err = task[any](o.Queue, o.Task).Send(ctx, client, o.Arg, nil)
	case "step":
		return trine.Step(ctx, o.Name, func(ctx context.Context) (string, error) {
			p.say("step", object{"name": o.Name, "key": trine.IdempotencyKey(ctx)})
			_, err := p.perform(ctx, o.Acts)
			return os.Getenv("DRIVER_NAME"), err
		})
	case "sleep":
		err = trine.Sleep(ctx, o.Name, millis(o.Ms))
	case "wait":
		value, err := trine.Wait[any](ctx, o.Name, millis(o.TimeoutMs))
		if errors.Is(err, trine.ErrNoSignal) {
			return "timed out", nil
		}
		return value, err
	case "call":
		return task[any](o.Queue, o.Task).Call(ctx, o.Name, o.Arg, nil)
	default:
		err = fmt.Errorf("no act %q", o.Do)
	}
	return nil, err
}
