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

// A suspicion is what a node holds against a job.
type suspicion string

const (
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
	// queues counts the running workers of each queue.
	queues map[string]int
	held   map[*attempt]suspicion
}

func newSuspects() *suspects {
	return &suspects{queues: map[string]int{}, held: map[*attempt]suspicion{}}
}

// serve notes that a worker takes jobs from a queue, until it calls the returned function.
func (s *suspects) serve(queue string) (leave func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.queues[queue]++
	return func() {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.queues[queue]--
		if s.queues[queue] == 0 {
			delete(s.queues, queue)
		}
	}
}

func (s *suspects) hasSeveralQueues() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return len(s.queues) > 1
}

// hold notes a job, unless it must not run beside a job of another queue or partition.
func (s *suspects) hold(a *attempt, level suspicion) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for other, otherLevel := range s.held {
		// Within a partition the node has decided, and may know that the other job has ended.
		isSamePartition := other.job.Queue == a.job.Queue && orZero(other.job.Partition) == orZero(a.job.Partition)
		if !isSamePartition && (level == suspect || otherLevel == suspect) {
			return false
		}
	}
	s.held[a] = level
	return true
}

func (s *suspects) release(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.held, a)
}

// isolate declines a job that may have crashed a worker, if it would run beside another such job.
func (a *attempt) isolate() error {
	if a.Attempt < 2 {
		return nil
	}
	if a.job.Partition == nil && !a.in.suspects.hasSeveralQueues() {
		// The node sees all jobs of this process.
		return nil
	}
	level := a.askSuspicion()
	if level != timedOut && level != suspect {
		return nil
	}
	a.isSuspected = a.in.suspects.hold(a, level)
	if !a.isSuspected {
		return declined("waiting for another job that may have crashed a worker")
	}
	sleep(a.in.taking, suspectPause)
	return nil
}

// askSuspicion returns no suspicion after any error, such as that of an older node.
func (a *attempt) askSuspicion() suspicion {
	ctx, cancel := context.WithTimeout(a.in.taking, answerTime)
	defer cancel()
	var answer struct{ Suspicion suspicion }
	_ = a.in.client.do(ctx, call{route: "queue/suspicion", request: a.job.delivery()}, &answer)
	return answer.Suspicion
}
