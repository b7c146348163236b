package trine

// A job that crashes its process takes the jobs beside it along. All of them time out, and nothing tells which one was
// at fault. So a node hands such jobs out apart from each other, until only the culprit keeps timing out.
//
// A node sees one queue or partition at a time. This file applies its rule across all those of a process.
//
// It also keeps a suspect away from the jobs in their last attempt, which a crash would leave dead. A node cannot do
// that, because it often does not know the limit of a task.

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"
)

// suspectPause lets the declines of a job's neighbours reach the cluster before that job can crash the process.
const suspectPause = 250 * time.Millisecond

// lastAttemptsWait bounds a suspect's wait for the last attempts, one of which may run for hours.
const lastAttemptsWait = 30 * time.Second

// slotRest is the longest that the slot of a declined last attempt stays empty. A long suspect must not stop a whole queue.
const slotRest = 10 * time.Second

// errWaitsForSuspect is the decline that a node does not count as a failure.
const errWaitsForSuspect = declined("waiting for another job that may have crashed a worker")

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

// suspects has the jobs of a process that may have crashed an earlier one, and those that would not survive a crash.
type suspects struct {
	mutex sync.Mutex
	held  map[*attempt]*heldJob
	// lastAttempts has the jobs that are in their last attempt and are not held. Each stays until the node has
	// its report, even if that is a decline, because a crash before then would still kill it. A held job joins them
	// for the time of its report.
	lastAttempts map[*attempt]struct{}
	// lastAttemptsEnded is set once a suspect waits, and closes when no last attempt is left.
	lastAttemptsEnded chan struct{}
	lastAttemptsWait  time.Duration
}

// A heldJob is a job under suspicion that the process has admitted.
type heldJob struct {
	attempt *attempt
	level   suspicion
	// released closes when the job has ended or is cleared.
	released chan struct{}
}

func newSuspects() *suspects {
	return &suspects{
		held:             map[*attempt]*heldJob{},
		lastAttempts:     map[*attempt]struct{}{},
		lastAttemptsWait: lastAttemptsWait,
	}
}

// hold notes a job, or else returns those that it must not run beside. That is one step, so of two conflicting jobs
// that arrive together, exactly one is held.
func (s *suspects) hold(a *attempt, level suspicion) (conflicts []*attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, other := range s.held {
		if level == suspect || other.level == suspect {
			conflicts = append(conflicts, other.attempt)
		}
	}
	if len(conflicts) == 0 {
		s.held[a] = &heldJob{attempt: a, level: level, released: make(chan struct{})}
	}
	return conflicts
}

func (s *suspects) release(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if job, isHeld := s.held[a]; isHeld {
		close(job.released)
		delete(s.held, a)
	}
}

// restSlot waits until this job has ended or is cleared, or the context ends, but at most for slotRest.
func (job *heldJob) restSlot(ctx context.Context) {
	select {
	case <-job.released:
	case <-ctx.Done():
	case <-time.After(slotRest):
	}
}

func (s *suspects) addLastAttempt(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.lastAttempts[a] = struct{}{}
}

// findSuspect returns the suspect of the process, of which there is at most one. A job calls addLastAttempt first, so
// either it sees the suspect, or the suspect waits for it.
func (s *suspects) findSuspect() *heldJob {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, other := range s.held {
		if other.level == suspect {
			return other
		}
	}
	return nil
}

func (s *suspects) removeLastAttempt(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.lastAttempts, a)
	if len(s.lastAttempts) == 0 && s.lastAttemptsEnded != nil {
		close(s.lastAttemptsEnded)
		s.lastAttemptsEnded = nil
	}
}

// watchLastAttempts returns a channel that closes when no last attempt is left, or nil if there is none now.
func (s *suspects) watchLastAttempts() <-chan struct{} {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.lastAttempts) == 0 {
		return nil
	}
	if s.lastAttemptsEnded == nil {
		s.lastAttemptsEnded = make(chan struct{})
	}
	return s.lastAttemptsEnded
}

func (s *suspects) forgetLastAttempts() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	clear(s.lastAttempts)
}

// releaseCleared forgets the jobs that their nodes no longer suspect. Otherwise one that hangs would keep the others
// waiting for ever. A job stays held if its node does not answer.
func (s *suspects) releaseCleared(ctx context.Context, jobs ...*attempt) {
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

// isolate declines a job that must not run beside those that the process holds.
func (a *attempt) isolate() error {
	if a.job.IsLastAttempt() {
		// Before any request, because a crash during one would kill the job too.
		a.in.suspects.addLastAttempt(a)
	}
	if a.Attempt > 1 {
		if level := a.askSuspicion(a.in.taking); level == timedOut || level == suspect {
			return a.admitSuspected(level)
		}
	}
	if a.job.IsLastAttempt() {
		return a.admitLastAttempt()
	}
	return nil
}

// admitLastAttempt declines a job that would run beside a suspect. Without a suspect, it costs no request.
func (a *attempt) admitLastAttempt() error {
	process := a.in.suspects
	conflict := process.findSuspect()
	if conflict != nil {
		process.releaseCleared(a.in.taking, conflict.attempt)
		conflict = process.findSuspect()
	}
	if conflict != nil {
		a.declinedFor = conflict
		return errWaitsForSuspect
	}
	return nil
}

// admitSuspected declines a job that may have crashed a worker, if it would run beside another such job.
func (a *attempt) admitSuspected(level suspicion) error {
	ctx, process := a.in.taking, a.in.suspects
	if a.job.IsLastAttempt() {
		// The node may not know the task's limit.
		level = suspect
	}
	conflicts := process.hold(a, level)
	if len(conflicts) > 0 {
		process.releaseCleared(ctx, conflicts...)
		conflicts = process.hold(a, level)
	}
	if len(conflicts) > 0 {
		return errWaitsForSuspect
	}
	a.isSuspected = true
	// Otherwise the job would wait for itself.
	process.removeLastAttempt(a)
	sleep(ctx, suspectPause)
	if level == suspect {
		a.awaitLastAttempts()
	}
	return nil
}

// awaitLastAttempts lets the jobs end that a crash would kill. No new one starts, because this suspect is held.
func (a *attempt) awaitLastAttempts() {
	process := a.in.suspects
	ended := process.watchLastAttempts()
	if ended == nil {
		return
	}
	select {
	case <-ended:
	case <-a.in.taking.Done():
	case <-a.lease.ctx.Done():
	case <-time.After(process.lastAttemptsWait):
		// Otherwise one long job would hold up every later suspect too.
		process.forgetLastAttempts()
	}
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
