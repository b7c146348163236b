package main

// This file is the command "load": many concurrent callers, which record what they do for protocol/conformance/load.py.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"
	_ "unsafe" // For go:linkname.

	"trine.example/trine"
)

// A reader that keeps finding the same version records it only this often.
const sameReadUs = 100_000

type plan struct {
	History, Queue               string
	Number, Senders, Keys, Locks int
	WrittenKeys                  []int `json:"written_keys"`
	PauseMs                      int   `json:"pause_ms"`
	ReadPauseMs                  int   `json:"read_pause_ms"`
	LeaseMs                      int   `json:"lease_ms"`
}

// nanotime is the monotonic clock that all processes of the machine share. Package time gives only its differences.
//
//go:linkname nanotime runtime.nanotime
func nanotime() int64

func nowUs() int64 { return nanotime() / 1000 }

type load struct {
	plan
	history *os.File
	task    trine.Task[string, any]
	count   atomic.Int64
}

func (l *load) note(event string, fields object) {
	line := object{"at": nowUs(), "event": event}
	maps.Copy(line, fields)
	if err := json.NewEncoder(l.history).Encode(line); err != nil {
		log.Fatal(err)
	}
}

func (l *load) nextTag() json.RawMessage {
	return fmt.Appendf(nil, "[%d,%d]", l.Number, l.count.Add(1))
}

func outcomeOf(err error) string {
	var failure *trine.Error
	switch {
	case err == nil:
		return "done"
	case errors.As(err, &failure) && failure.Outcome != trine.Unknown:
		return "rejected"
	}
	return "unknown"
}

func (l *load) send(ctx context.Context) {
	tag := l.nextTag()
	sent, err := l.task.Send(ctx, client, string(tag), nil)
	l.note("sent", object{"tag": tag, "outcome": outcomeOf(err), "id": sent.ID})
}

func (l *load) run(_ context.Context, job *trine.Job[string]) (any, error) {
	l.note("ran", object{"tag": json.RawMessage(job.Args), "id": job.ID})
	return nil, nil
}

func (l *load) write(ctx context.Context, key int) {
	tag := l.nextTag()
	l.note("writing", object{"key": key, "tag": tag})
	version, err := client.Cache.Put(ctx, fmt.Sprint("load-", key), tag, nil)
	l.note("wrote", object{"key": key, "tag": tag, "outcome": outcomeOf(err), "version": version})
}

// reader returns the function that reads a key. Of the reads that find one version, the first proves most about later
// reads, and the last is the likeliest to be stale.
func (l *load) reader(ctx context.Context, key int) func() {
	var last object
	var notedAt int64
	return func() {
		asked := nowUs()
		entry, err := client.Near.Get(ctx, fmt.Sprint("load-", key))
		if err != nil {
			return
		}
		at := nowUs()
		read := object{"at": at, "key": key, "tag": nil, "version": nil, "asked": asked}
		if entry.Exists() {
			read["tag"], read["version"] = json.RawMessage(entry.Value), entry.Version
		}
		hasChanged := last != nil && last["version"] != read["version"]
		if hasChanged {
			l.note("read", last)
		}
		if hasChanged || at-notedAt > sameReadUs {
			l.note("read", read)
			notedAt = at
		}
		last = read
	}
}

// The process may be frozen while it holds the lock, so a hold counts at most until the lease can have ended.
func (l *load) hold(ctx context.Context, lock int) {
	asked := nowUs()
	waiting, cancel := context.WithTimeout(ctx, millis(l.LeaseMs))
	defer cancel()
	// An error of the lock breaks no promise, so only the hold is recorded.
	_ = client.WithLock(waiting, fmt.Sprint("load-", lock), &trine.LockOpts{Lease: millis(l.LeaseMs)}, func(_ context.Context, held *trine.Lock) error {
		at := nowUs()
		time.Sleep(millis(2))
		until := min(nowUs(), asked+int64(l.LeaseMs)*1000)
		l.note("held", object{"at": at, "lock": lock, "worker": l.Number, "token": held.Token, "asked": asked, "until": until})
		return nil
	})
}

// runLoad ends after the gate has opened, when each call has its outcome. The worker goes on.
func runLoad(ctx context.Context, p plan, gate string) (hits any, err error) {
	l := &load{plan: p, task: trine.Task[string, any]{Name: "tagged", Queue: p.Queue}}
	if l.history, err = os.Create(p.History); err != nil {
		return nil, err
	}
	worker := trine.NewWorker(client, trine.WorkerConfig{Concurrency: p.Senders})
	l.task.Handle(worker, l.run)
	go func() { log.Fatal(worker.Run(ctx)) }()

	var isStopped atomic.Bool
	var callers sync.WaitGroup
	repeat := func(pauseMs int, call func()) {
		callers.Add(1)
		go func() {
			defer callers.Done()
			for ; !isStopped.Load(); time.Sleep(millis(pauseMs)) {
				call()
			}
		}()
	}
	for range p.Senders {
		repeat(p.PauseMs, func() { l.send(ctx) })
	}
	for _, key := range p.WrittenKeys {
		repeat(p.PauseMs, func() { l.write(ctx, key) })
	}
	for key := range p.Keys {
		repeat(p.ReadPauseMs, l.reader(ctx, key))
	}
	for lock := range p.Locks {
		repeat(p.PauseMs, func() { l.hold(ctx, lock) })
	}
	err = awaitGate(ctx, gate)
	isStopped.Store(true)
	callers.Wait()
	return client.Near.Stats().Hits, err
}
