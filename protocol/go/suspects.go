package trine

// A job that crashes its process takes the jobs beside it along. All of them time out, and nothing tells which one was
// at fault. So a node hands such jobs out apart from each other, until only the culprit keeps timing out. A suspect is
// a job that has timed out twice in a row, or has timed out and is now in its last attempt.
//
// This file adds what a node cannot see: the other queues and partitions of the process, and the limits of its tasks.
// It protects the jobs in their last attempt, which one more crash would make dead:
//
//  1. A round begins when the process admits a suspect. The suspect waits for the running last attempts to end.
//  2. During the round, a last attempt that arrives is held back: it is declined, which uses no attempt.
//     Its slot then rests, but not for the whole round, or the jobs behind it would wait too.
//  3. After the round comes a turn for the jobs that were held back, during which the next suspects wait.
//
// protocol/conformance/README.md has the exact rules, which are the same in TypeScript and Rust.

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// suspectPause lets the declines of a job's neighbours reach the cluster before that job can crash the process.
	suspectPause = 250 * time.Millisecond
	// lastAttemptsWait bounds a suspect's wait for the last attempts, one of which may run for hours.
	lastAttemptsWait = 30 * time.Second
	// During a round, the slots of declined last attempts stay empty for slotRest. Then they decline one job after
	// another for slotPass, to reach the jobs behind those, and rest again.
	slotRest = 10 * time.Second
	slotPass = 2 * time.Second
	// turnMax bounds the time that last attempts get in return for their wait.
	turnMax = 30 * time.Second
	// fetchTime is what a turn allows for the delivery of a job that has returned.
	fetchTime = time.Second
	// askInterval is how often a running suspect asks whether its node has cleared it.
	askInterval = 5 * time.Second
	// checkInterval is how often a job that waits looks again. Such waits follow only a crash, so polling will do.
	checkInterval = 50 * time.Millisecond
)

// errWaitsForSuspect is the decline that a node does not count as a failure.
const errWaitsForSuspect = declined("waiting for another job that may have crashed a worker")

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
	// clock is not that of a client, because the workers of a process may have several.
	clock clock

	mutex sync.Mutex
	// admitted has the timed-out jobs that run, or are about to.
	admitted map[*timedOutJob]struct{}
	// lastAttempts has the jobs in their last attempt, except those in admitted. Each stays until the node has its
	// report, even if that is a decline, because a crash before then would still kill it.
	lastAttempts map[*attempt]struct{}
	// startedInTurn has the last attempts that have started during a turn. No suspect starts while one of them runs.
	startedInTurn map[*attempt]struct{}
	// longerWait replaces lastAttemptsWait, and doubles whenever a suspect is declined after its wait. Otherwise a
	// stream of long jobs would starve the suspects.
	longerWait time.Duration
	// round is nil while no suspect is admitted.
	round *round
	// turnEnd is the time until which the next suspects wait for the jobs that were held back.
	turnEnd time.Time
	// hasSurvivedSuspect makes it likely that the crashes came from outside.
	hasSurvivedSuspect bool
}

// A round lasts for as long as the process has admitted any suspect.
type round struct {
	suspects int
	// hasWaited is set once one of them has ended its wait for the last attempts.
	hasWaited bool
	// heldBackSince is when the round first held back a last attempt.
	heldBackSince time.Time
	// restsBegin is when a suspect has last entered or started, because a crash is likeliest soon after that.
	restsBegin time.Time
}

// A timedOutJob is a job whose previous delivery has timed out.
type timedOutJob struct {
	// source is its queue or partition.
	source string
	isLast bool
	// isSuspect ends when the node clears the job.
	isSuspect       bool
	hasRunAsSuspect bool
	hasConflict     bool
}

func newSuspects() *suspects {
	return &suspects{
		admitted:      map[*timedOutJob]struct{}{},
		lastAttempts:  map[*attempt]struct{}{},
		startedInTurn: map[*attempt]struct{}{},
		clock:         realClock,
	}
}

// isolate returns when a job may start, or else declines it. The caller checks whether a stop has cut its wait short.
func (a *attempt) isolate() error {
	process, isLast := a.in.suspects, a.job.beganAsLastAttempt()
	if isLast {
		// This comes before the request below. Otherwise a suspect could find no last attempt meanwhile, start, and
		// crash the process while this job is in flight.
		process.locked(func() { process.lastAttempts[a] = struct{}{} })
	}
	if a.Attempt > 1 {
		if level := a.askSuspicion(a.in.taking); level == timedOut || level == suspect {
			_, partition, _ := strings.Cut(a.Receipt, "#")
			source := a.in.queue + "#" + partition
			a.timedOut = &timedOutJob{source: source, isLast: isLast, isSuspect: isLast || level == suspect}
			return process.admitTimedOut(a)
		}
	}
	if isLast {
		return process.admitLastAttempt(a)
	}
	return nil
}

func (s *suspects) isInRound() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.round != nil
}

func (s *suspects) admitLastAttempt(a *attempt) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.round == nil {
		if a.isAskedInRound {
			// The round is over, but the node still relies on the promise of the request.
			return errWaitsForSuspect
		}
		if s.isTurn(fetchTime) {
			s.startedInTurn[a] = struct{}{}
		}
		return nil
	}
	if s.round.heldBackSince.IsZero() {
		s.round.heldBackSince = s.clock.read()
	}
	a.heldBackBy = s.round
	return errWaitsForSuspect
}

func (s *suspects) admitTimedOut(a *attempt) error {
	ctx, cancel := context.WithCancel(a.lease.ctx)
	defer cancel()
	stopWatching := context.AfterFunc(a.in.taking, cancel)
	defer stopWatching()

	job, arrived := a.timedOut, s.clock.read()
	// The check and the entry are one step, so of two conflicting jobs that arrive together, exactly one passes.
	s.await(ctx, func() bool {
		job.hasConflict = s.hasConflict(job)
		if job.hasConflict {
			return true
		}
		if job.isSuspect && s.mustWaitForHeldBack(job) {
			return false
		}
		s.enter(a)
		return true
	})
	if job.hasConflict {
		return errWaitsForSuspect
	}
	s.clock.sleep(ctx, suspectPause)
	if !job.isSuspect {
		return nil
	}
	if isCutShort := !s.awaitLastAttempts(ctx, job); isCutShort {
		// The worker stops, or the job is lost. checkStart finds either.
		return nil
	}
	if !job.hasRunAsSuspect {
		return errWaitsForSuspect
	}
	go s.watchSuspect(a, s.clock.since(arrived))
	return nil
}

// awaitLastAttempts lets the jobs end that a crash would kill, and sets hasRunAsSuspect if the suspect may start.
// It returns false if the context ends first.
func (s *suspects) awaitLastAttempts(ctx context.Context, job *timedOutJob) bool {
	began, limit := s.clock.read(), lastAttemptsWait
	s.locked(func() { limit = max(limit, s.longerWait) })
	return s.await(ctx, func() bool {
		if len(s.lastAttempts) > 0 && s.clock.since(began) < limit {
			return false
		}
		s.round.hasWaited = true
		if len(s.startedInTurn) > 0 {
			// A job that has waited for its turn is still running, so the suspect must not start.
			s.longerWait = 2 * limit
			return true
		}
		// Any last attempts that still run are forgotten, or one long job would hold up every later suspect too.
		clear(s.lastAttempts)
		s.longerWait = 0
		s.round.restsBegin = s.clock.read()
		job.hasRunAsSuspect = true
		return true
	})
}

// watchSuspect takes a job out of its round once the node has cleared it, or one that hangs would never end the round.
func (s *suspects) watchSuspect(a *attempt, waited time.Duration) {
	ctx := a.lease.ctx
	for {
		s.clock.sleep(ctx, askInterval)
		if ctx.Err() != nil {
			return
		}
		if a.askSuspicion(ctx) == cleared {
			break
		}
	}
	// The node clears a job that has run for long enough, but has counted the wait before its start too.
	s.clock.sleep(ctx, waited)
	if ctx.Err() == nil {
		s.locked(func() { s.leaveRound(a.timedOut) })
	}
}

// beginReport takes a job out before its report is sent. The report lets the node deliver the next suspect, which may
// arrive before the answer does, and would be declined for a conflict with a job that has ended.
func (s *suspects) beginReport(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	job := a.timedOut
	s.leaveRound(job)
	delete(s.admitted, job)
	s.hasSurvivedSuspect = s.hasSurvivedSuspect || job.hasRunAsSuspect
	if job.isLast {
		s.lastAttempts[a] = struct{}{}
	}
}

func (s *suspects) endReport(a *attempt) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.lastAttempts, a)
	delete(s.startedInTurn, a)
}

// expectBack makes the next suspects wait for a declined job. Timed-out last attempts get no turn after a conflict:
// they run one by one in any order, and the process would stand idle between them.
func (s *suspects) expectBack(a *attempt, delay time.Duration) {
	isConflictingLastAttempt := a.timedOut != nil && a.timedOut.isLast && a.timedOut.hasConflict
	if !isConflictingLastAttempt {
		s.locked(func() { s.extendTurn(delay) })
	}
}

// restSlot keeps the slot of a declined last attempt empty until the round ends, or its slots stop resting.
func (s *suspects) restSlot(ctx context.Context, during *round) {
	s.await(ctx, func() bool {
		return s.round != during || s.clock.since(during.restsBegin)%(slotRest+slotPass) >= slotRest
	})
}

// await calls try under the mutex until it returns true, or the context ends.
func (s *suspects) await(ctx context.Context, try func() bool) (isDone bool) {
	for ctx.Err() == nil {
		s.locked(func() { isDone = try() })
		if isDone {
			return true
		}
		s.clock.sleep(ctx, checkInterval)
	}
	return false
}

func (s *suspects) locked(do func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	do()
}

// The remaining methods of suspects need the mutex.

// hasConflict tells whether a timed-out job must not run beside those that are admitted.
func (s *suspects) hasConflict(job *timedOutJob) bool {
	for other := range s.admitted {
		areSuspectsOfTwoSources := job.isSuspect && other.isSuspect && job.source != other.source
		if job.isLast || other.isLast || (areSuspectsOfTwoSources && !s.hasSurvivedSuspect) {
			return true
		}
	}
	return false
}

// mustWaitForHeldBack reports whether a suspect has to wait for jobs that were held back.
func (s *suspects) mustWaitForHeldBack(job *timedOutJob) bool {
	switch {
	case s.round != nil:
		// If suspects kept joining this round, the jobs that it holds back would never get their turn.
		return s.round.hasWaited && !s.round.heldBackSince.IsZero()
	case job.isLast:
		// Other suspects go first, because this one would hold them back again.
		return s.isTurn(suspectPause)
	default:
		return s.isTurn(0)
	}
}

// isTurn tells whether the held-back jobs have their turn, or had it until less than margin ago.
func (s *suspects) isTurn(margin time.Duration) bool {
	return s.clock.read().Before(s.turnEnd.Add(margin))
}

func (s *suspects) enter(a *attempt) {
	s.admitted[a.timedOut] = struct{}{}
	// Otherwise the job would wait for itself.
	delete(s.lastAttempts, a)
	if a.timedOut.isSuspect {
		s.round = cmp.Or(s.round, &round{})
		s.round.suspects++
		s.round.restsBegin = s.clock.read()
	}
}

func (s *suspects) leaveRound(job *timedOutJob) {
	if _, isAdmitted := s.admitted[job]; !isAdmitted || !job.isSuspect {
		return
	}
	job.isSuspect = false
	s.round.suspects--
	if s.round.suspects > 0 {
		return
	}
	if since := s.round.heldBackSince; !since.IsZero() {
		// A backlog may have grown behind the declined jobs, so they get as much time as they have lost.
		s.extendTurn(min(s.clock.since(since), turnMax))
	}
	s.round = nil
}

func (s *suspects) extendTurn(length time.Duration) {
	if end := s.clock.read().Add(length + fetchTime); end.After(s.turnEnd) {
		s.turnEnd = end
	}
}

// askSuspicion returns an empty suspicion after any error.
func (a *attempt) askSuspicion(ctx context.Context) suspicion {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	var answer struct{ Suspicion suspicion }
	_ = a.in.client.do(ctx, call{request: wire.QueueSuspicion{QueueReceipt: a.job.delivery()}}, &answer)
	return answer.Suspicion
}
