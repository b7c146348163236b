package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"trine.example/trine"
)

var (
	ctx    = context.Background()
	client = must(trine.NewClient(trine.Config{}))
)

func init() {
	operations["send"] = send
	operations["burst"] = burst
	operations["send_many"] = sendMany
	operations["worker"] = worker
	operations["result"] = result
	operations["lock"] = lock
	operations["put"] = put
	operations["get"] = get
}

func taskOf[A any](s spec) trine.Task[A, int] { return trine.Task[A, int]{Name: "take", Queue: s.Name} }

func sending[A any](s spec, args A) operation {
	task := taskOf[A](s)
	return operation{call: func(int) { must(task.Send(ctx, client, args, nil)) }}
}

// The type of a task's arguments decides how they are written.
func send(s spec) operation {
	switch s.Shape {
	case "text":
		return sending(s, s.text())
	case "numbers":
		return sending(s, s.numbers())
	}
	return sending(s, s.order())
}

func burst(s spec) operation {
	one := send(s)
	return operation{call: func(int) { together(s.Units, one.call) }}
}

func sendMany(s spec) operation {
	task, orders := taskOf[Order](s), slices.Repeat([]Order{s.order()}, s.Units)
	return operation{call: func(int) { must(task.SendMany(ctx, client, orders, nil)) }}
}

// serve runs a worker until stop is called.
func serve(task trine.Task[Order, int], concurrency int, handled func()) (stop func()) {
	running, cancel := context.WithCancel(ctx)
	worker := trine.NewWorker(client, trine.WorkerConfig{Concurrency: concurrency})
	task.Handle(worker, func(_ context.Context, job *trine.Job[Order]) (int, error) {
		handled()
		return job.Args.ID, nil
	})
	ended := make(chan error)
	go func() { ended <- worker.Run(running) }()
	return func() {
		cancel()
		check(<-ended)
	}
}

// The worker runs throughout, so its start and its end are not timed. The queue is paused while it is filled.
func worker(s spec) operation {
	task, queue, order := taskOf[Order](s), client.Queue(s.Name), s.order()
	var left atomic.Int64
	finished := make(chan struct{})
	stop := serve(task, s.Callers, func() {
		if left.Add(-1) == 0 {
			finished <- struct{}{}
		}
	})
	left.Store(1)
	must(task.Send(ctx, client, order, nil))
	<-finished
	return operation{
		prepare: func(count int) {
			check(queue.Pause(ctx))
			must(task.SendMany(ctx, client, slices.Repeat([]Order{order}, count), nil))
		},
		run: func(count int) {
			left.Store(int64(count))
			check(queue.Resume(ctx))
			<-finished
		},
		close: stop,
	}
}

func result(s spec) operation {
	task, order := taskOf[Order](s), s.order()
	task.Keep = time.Minute
	return operation{
		call:  func(int) { must(task.Result(ctx, client, must(task.Send(ctx, client, order, nil)))) },
		close: serve(task, 32, func() {}),
	}
}

func lock(spec) operation {
	return operation{call: func(caller int) {
		check(client.WithLock(ctx, fmt.Sprint("lock-", caller), nil, func(context.Context, *trine.Lock) error { return nil }))
	}}
}

func put(s spec) operation {
	value := s.value()
	return operation{call: func(caller int) { must(client.Cache.Put(ctx, fmt.Sprint(s.Name, caller), value, nil)) }}
}

func get(s spec) operation {
	must(client.Cache.Put(ctx, s.Name, s.value(), nil))
	return operation{call: func(int) { must(client.Cache.Get(ctx, s.Name)) }}
}
