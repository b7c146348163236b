// The driver by which the scenarios of all clients use this one. protocol/conformance/README.md defines it.
package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"trine.example/trine"
)

// An order is a command for the client, or an act of a job. Do names it, and each uses only some of the other fields.
type order struct {
	N                                    int
	Do, Queue, Task, Unique, Key, Name   string
	Traceparent, Lock, Gate, Text, Label string
	Arg, Value                           json.RawMessage
	Job                                  trine.JobRef
	Args                                 []json.RawMessage
	Plan                                 plan
	Acts, Catch, Branches                []order
	Ms, Until, Attempts, Times, Length   int
	After                                uint64
	Cut, Typed, Rethrow, Detached        bool
	AtOnce                               int           `json:"at_once"`
	DelayMs                              int           `json:"delay_ms"`
	LeaseMs                              int           `json:"lease_ms"`
	TimeoutMs                            int           `json:"timeout_ms"`
	IfVersion                            trine.Version `json:"if_version"`
	IfAbsent                             bool          `json:"if_absent"`
}

type object = map[string]any

var (
	client *trine.Client
	locks  sync.Map
)

func main() {
	deadlineMs, err := strconv.Atoi(cmp.Or(os.Getenv("DRIVER_DEADLINE_MS"), "60000"))
	if err != nil {
		log.Fatal(err)
	}
	if client, err = trine.NewClient(trine.Config{Timeout: millis(deadlineMs)}); err != nil {
		log.Fatal(err)
	}
	if os.Args[1] == "worker" {
		if err := work(os.Args[2], os.Args[3], os.Args[4]); err != nil {
			log.Fatal(err)
		}
		return
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 8<<20)
	for lines.Scan() {
		var command order
		if err := json.Unmarshal(lines.Bytes(), &command); err != nil {
			log.Fatal(err)
		}
		go func() {
			if value, err := execute(context.Background(), command); err != nil {
				say(object{"n": command.N, "error": codeOf(err), "detail": err.Error()})
			} else {
				say(object{"n": command.N, "ok": value})
			}
		}()
	}
}

func say(line object) {
	if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
		log.Fatal(err)
	}
}

// codeOf returns the node's code, or for a job without a result its state, as in "Dead".
func codeOf(err error) string {
	var ended *trine.JobError
	if errors.As(err, &ended) {
		return strings.ToUpper(string(ended.State[:1])) + string(ended.State[1:])
	}
	code := trine.Code("Error")
	errors.As(err, &code)
	return string(code)
}

func millis(ms int) time.Duration { return time.Duration(ms) * time.Millisecond }

// task has the settings of the tasks that protocol/conformance/README.md lists.
func task[A any](queue, name string) trine.Task[A, any] {
	t := trine.Task[A, any]{Name: name, Queue: queue}
	switch name {
	case "echo", "play":
		t.Keep = time.Hour
	case "timed":
		t.Keep = time.Hour
		t.Timeout = time.Second
		t.MaxAttempts = 2
		t.BackOff = trine.BackOff{First: millis(100)}
	case "strict", "lenient", "added":
		t.Keep = time.Hour
		t.MaxAttempts = 1
		t.IgnoreUnknownFields = name == "lenient"
	case "brief":
		t.MaxAttempts = 2
		t.BackOff = trine.BackOff{First: millis(100)}
	}
	return t
}

func execute(ctx context.Context, o order) (any, error) {
	o.Job.Queue = o.Queue
	switch o.Do {
	case "send":
		if o.Traceparent != "" {
			ctx = trine.WithTrace(ctx, map[string]string{"traceparent": o.Traceparent})
		}
		opts := trine.SendOpts{Unique: o.Unique, Key: o.Key, Delay: millis(o.DelayMs)}
		sent, err := task[any](o.Queue, o.Task).Send(ctx, client, o.Arg, &opts)
		job := object{"id": sent.ID, "duplicate": sent.Duplicate}
		if sent.Partition != nil {
			job["partition"] = sent.Partition
		}
		return job, err
	case "result":
		return task[any](o.Queue, "").Result(ctx, client, o.Job)
	case "events":
		return follow(ctx, o)
	case "cancel":
		return nil, client.Cancel(ctx, o.Job)
	case "signal":
		return client.Signal(ctx, o.Job, o.Name, o.Value)
	case "lock":
		return hold(ctx, o)
	case "unlock":
		lock, _ := locks.Load(o.Lock)
		return nil, lock.(*trine.Lock).Release(ctx)
	case "get":
		return shown(client.Cache.Get(ctx, o.Key))
	case "near":
		for range o.Times - 1 {
			if _, err := client.Near.Get(ctx, o.Key); err != nil {
				return nil, err
			}
		}
		return shown(client.Near.Get(ctx, o.Key))
	case "poll":
		return poll(ctx, o)
	case "put":
		opts := trine.WriteOpts{IfVersion: o.IfVersion, IfAbsent: o.IfAbsent}
		if lock, ok := locks.Load(o.Lock); ok {
			opts.If = lock.(*trine.Lock)
		}
		return client.Cache.Put(ctx, o.Key, o.Value, &opts)
	case "load":
		return runLoad(ctx, o.Plan, o.Gate)
	case "fill":
		value, err := client.Cache.GetOrFill(ctx, o.Key, nil, func(ctx context.Context) ([]byte, error) {
			say(object{"event": "filling"})
			return o.Value, awaitGate(ctx, o.Gate)
		})
		return json.RawMessage(value), err
	}
	return nil, fmt.Errorf("no command %q", o.Do)
}

// follow reads a job's stream to its end.
func follow(ctx context.Context, o order) (items []object, _ error) {
	for event, err := range task[any](o.Queue, "").Events(ctx, client, o.Job, o.After) {
		if err != nil {
			return nil, err
		}
		item := object{"offset": event.Offset, "kind": event.Kind}
		switch event.Kind {
		case trine.EventValue:
			item["step"], item["value"] = event.Step, event.Value
		case trine.EventRestart:
			item["step"] = event.Step
		case trine.EventMissed:
			item["count"] = event.Count
		case trine.EventEnd:
			item["state"] = event.State
		}
		items = append(items, item)
	}
	return items, nil
}

func shown(entry trine.Entry, err error) (any, error) {
	if !entry.Exists() {
		return nil, err
	}
	return object{"value": json.RawMessage(entry.Value), "version": entry.Version}, err
}

func poll(ctx context.Context, o order) (any, error) {
	hits := client.Near.Stats().Hits
	for hasHit := false; !isOpen(o.Gate); time.Sleep(millis(1)) {
		if _, err := client.Near.Get(ctx, o.Key); err != nil {
			return nil, err
		}
		if !hasHit && client.Near.Stats().Hits > hits {
			hasHit = true
			say(object{"event": "hit"})
		}
	}
	return shown(client.Near.Get(ctx, o.Key))
}

func hold(ctx context.Context, o order) (any, error) {
	lock, err := client.Lock(ctx, o.Lock, &trine.LockOpts{Lease: millis(o.LeaseMs)})
	if err != nil {
		return nil, err
	}
	locks.Store(o.Lock, lock)
	context.AfterFunc(lock.Context(), func() {
		if errors.Is(context.Cause(lock.Context()), trine.ErrLost) {
			say(object{"event": "lost", "lock": o.Lock})
		}
	})
	return strconv.FormatUint(lock.Token, 10), nil
}

// isOpen tells whether a scenario has made the file that lets the driver go on.
func isOpen(gate string) bool {
	_, err := os.Stat(gate)
	return err == nil
}

func awaitGate(ctx context.Context, gate string) error {
	for ctx.Err() == nil && !isOpen(gate) {
		time.Sleep(millis(20))
	}
	return ctx.Err()
}
