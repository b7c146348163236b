package trine

// A job that crashes its process takes the jobs beside it along. All of them time out, and nothing tells which one was
// at fault. So a node hands such jobs out apart from each other, until only the culprit keeps timing out.
//
// A node sees one queue or partition at a time. This file applies its rule across all those of a process.

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"
)

// suspectPause lets the declines of a job's neighbours reach the cluster before that job can crash the process.
const suspectPause = 250 * time.Millisecond

// suspicionRefusedTime is how long a client asks no more after an older node has refused the question.
const suspicionRefusedTime = time.Minute

// A suspicion is what a node holds against a job.
type suspicion string

const (
	// cleared means that no delivery has just timed out, or that this one has run long enough, or is over.
	cleared suspicion = "none"
	// timedOut means that the last delivery has timed out.
	timedOut suspicion = "timed_out"
	// suspect means that this has happened twice in a row, or that only one attempt is left.
	suspect suspicion = "suspect"
)

// consumerName is how the nodes tell this process from all others. Containers may share a host name and a process id.
var consumerName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s-%d-%s", truncate(host, 40), os.Getpid(), randomHex(4))
})

// processSuspects is shared by all workers, because a crash ends them all.
var processSuspects = newSuspects()

// suspects has the jobs of a process that may have crashed an earlier one.
type suspects struct {
	mutex sync.Mutex
	held  map[*attempt]suspicion
}

func newSuspects() *suspects {
	return &suspects{held: map[*attempt]suspicion{}}
}

// hold notes a job, or else returns those that it must not run beside. That is one step, so of two conflicting jobs
// that arrive together, exactly one is held.
func (s *suspects) hold(a *attempt, level suspicion) (conflicts []*attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for other, otherLevel := range s.held {
		if level == suspect || otherLevel == suspect {
			conflicts = append(conflicts, other)
		}
	}
	if len(conflicts) == 0 {
		s.held[a] = level
	}
	return conflicts
}

func (s *suspects) release(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.held, a)
}

// releaseCleared forgets the jobs that their nodes no longer suspect. Otherwise one that hangs would keep the others
// waiting for ever. A job stays held if its node does not answer.
func (s *suspects) releaseCleared(ctx context.Context, jobs []*attempt) {
	var questions sync.WaitGroup
	for _, job := range jobs {
		questions.Add(1)
		go func() {
			defer questions.Done()
			if job.askSuspicion(ctx) == cleared {
				s.release(job)
			}
		}()
	}
	questions.Wait()
}

// isolate declines a job that may have crashed a worker, if it would run beside another such job.
func (a *attempt) isolate() error {
	if a.Attempt < 2 {
		return nil
	}
	ctx, process := a.in.taking, a.in.suspects
	level := a.askSuspicion(ctx)
	if level != timedOut && level != suspect {
		return nil
	}
	if a.job.IsLastAttempt() {
		// The node may not know the task's limit.
		level = suspect
	}
	conflicts := process.hold(a, level)
	if len(conflicts) > 0 {
		process.releaseCleared(ctx, conflicts)
		conflicts = process.hold(a, level)
	}
	if len(conflicts) > 0 {
		// The node knows this text, and does not count it as a failure.
		return declined("waiting for another job that may have crashed a worker")
	}
	a.isSuspected = true
	sleep(ctx, suspectPause)
	return nil
}

// askSuspicion returns an empty suspicion after any error, such as that of an older node.
func (a *attempt) askSuspicion(ctx context.Context) suspicion {
	client := a.in.client
	if refused := client.suspicionRefused.Load(); refused != nil && refused.age() < suspicionRefusedTime {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	var answer struct{ Suspicion suspicion }
	err := client.do(ctx, call{route: "queue/suspicion", request: a.job.delivery()}, &answer)
	if isNoSuchRoute(err) {
		refused := now()
		client.suspicionRefused.Store(&refused)
	}
	return answer.Suspicion
}
