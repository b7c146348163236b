// Package trinetest runs the tasks of a program on a real node that lives as long as one test.
//
// [Start] starts the node, [Run] runs one handler on it, and [Node.Advance] moves its clock, so that a test need not
// wait for a delay, a back-off or a durable sleep. A fault of the node fails the test, so call these functions from the
// test's own goroutine.
package trinetest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine"
)

const (
	// patience bounds a wait for what never comes, and leaves time for a busy machine.
	patience = 2 * time.Minute
	pollTime = 10 * time.Millisecond
)

// A Node is an ephemeral node. It starts empty, on ports of its own.
type Node struct {
	// URL is the HTTP address, for [trine.Config.URLs].
	URL string
	// Client is connected to the node.
	Client *trine.Client

	t testing.TB
	// runs counts the calls of Run, each of which has a queue of its own.
	runs atomic.Int64
}

// Start starts a node, and stops it when the test ends. The program is TRINE_BINARY, or else `trine` in the path.
func Start(t testing.TB) *Node {
	t.Helper()
	command := exec.Command(cmp.Or(os.Getenv("TRINE_BINARY"), "trine"), "up", "--ephemeral")
	var log bytes.Buffer
	command.Stderr = &log
	output, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatalf("trinetest: put the program trine into the path, or name it in TRINE_BINARY: %v", err)
	}
	stop := func() {
		_ = command.Process.Signal(os.Interrupt)
		_ = command.Wait()
	}

	startLimit := time.AfterFunc(patience, func() { _ = command.Process.Kill() })
	defer startLimit.Stop()
	var addresses struct{ HTTP string }
	if err := json.NewDecoder(output).Decode(&addresses); err != nil {
		stop()
		t.Fatalf("trinetest: the node has not started: %v\n%s", err, &log)
	}
	t.Cleanup(stop)

	client, err := trine.NewClient(trine.Config{URLs: []string{addresses.HTTP}})
	if err != nil {
		t.Fatalf("trinetest: %v", err)
	}
	t.Cleanup(client.Close)
	return &Node{URL: addresses.HTTP, Client: client, t: t}
}

// Advance moves the node's clock, and returns when all that has become due has happened. Nobody can renew a lease
// meanwhile, so a long advance ends the jobs that run and the locks that are held: use [Node.Await] first.
func (n *Node) Advance(by time.Duration) {
	n.t.Helper()
	if by < 0 {
		n.t.Fatalf("trinetest: the clock cannot go back by %v; give a positive time", -by)
	}
	request := map[string]int64{"by_ms": (by + time.Millisecond - 1).Milliseconds()}
	if err := n.Client.Do(n.t.Context(), "clock/advance", request, nil); err != nil {
		n.t.Fatalf("trinetest: cannot move the clock: %v", err)
	}
}

// Work runs a worker in the background until the test ends. An error of the worker fails the test.
func (n *Node) Work(worker *trine.Worker) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		// The test's context ends just before its clean-up.
		if err := worker.Run(n.t.Context()); err != nil {
			n.t.Errorf("trinetest: the worker has failed: %v", err)
		}
	}()
	n.t.Cleanup(func() { <-ended })
}

// Await waits until a job has a state, and returns its status. It fails the test if the job ends in another state, or
// after two minutes. A job whose task has no Keep ends as [trine.StateGone].
func (n *Node) Await(job trine.Ref, state trine.State) trine.Status {
	n.t.Helper()
	deadline := time.Now().Add(patience)
	for {
		status := n.status(job)
		if status.State == state {
			return status
		}
		mayChange := isActive(status.State) || status.State == trine.StateDelayed
		if !mayChange || time.Now().After(deadline) {
			n.t.Fatalf("trinetest: the job is %s, and not %s: %s", status.State, state, status.Summary)
		}
		time.Sleep(pollTime)
	}
}

func (n *Node) status(job trine.Ref) trine.Status {
	n.t.Helper()
	status, err := n.Client.Status(n.t.Context(), job)
	if err != nil {
		n.t.Fatalf("trinetest: cannot read the state of the job: %v", err)
	}
	return status
}

func isActive(state trine.State) bool {
	return state == trine.StateWaiting || state == trine.StateRunning
}

// Run runs the first attempt of a real job, in which steps, progress and guards work, and returns its result or the
// handler's error. The error is [trine.ErrSuspended] if a step has to wait, and a [trine.JobError] if the job fails
// although the handler has returned no error.
//
// The job has a queue of its own, so any jobs that the handler sends stay in theirs.
func Run[A, R any](n *Node, task trine.Task[A, R], handler func(context.Context, *trine.Job[A]) (R, error), args A) (result R, err error) {
	n.t.Helper()
	task.Queue = n.queueBeside(cmp.Or(task.Queue, "tasks"))
	task.Keep = max(task.Keep, time.Hour)
	sent, err := task.Send(n.t.Context(), n.Client, args, nil)
	if err != nil {
		return result, err
	}

	working, stop := context.WithCancel(n.t.Context())
	defer stop()
	returned := make(chan error, 1)
	stopAfterHandler := func(ctx context.Context, _ *trine.JobInfo, next func(context.Context) error) error {
		// The only slot is still taken, so the worker asks for no other attempt.
		defer stop()
		err := next(ctx)
		returned <- err
		return err
	}
	worker := trine.NewWorker(n.Client, trine.WorkerConfig{Concurrency: 1, Middleware: stopAfterHandler})
	task.Handle(worker, handler)
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- worker.Run(working)
	}()
	// A job that the worker declines never reaches the middleware.
	for working.Err() == nil && isActive(n.status(sent).State) {
		time.Sleep(pollTime)
	}
	stop()
	if err := <-ended; err != nil {
		return result, err
	}

	status := n.status(sent)
	if status.State == trine.StateDone {
		return task.Result(n.t.Context(), n.Client, sent)
	}
	if len(returned) > 0 {
		err = <-returned
	}
	if err == nil {
		err = &trine.JobError{Status: status}
	}
	return result, err
}

// queueBeside returns a new queue with the tag of another, so that its jobs can guard the same writes.
func (n *Node) queueBeside(queue string) string {
	if !strings.Contains(queue, "{") {
		queue = "{" + queue + "}"
	}
	return fmt.Sprintf("%s.test%d", queue, n.runs.Add(1))
}
