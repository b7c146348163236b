package trine

// A handler with steps runs again from its start after each wait or retry, and replays the stored outcomes. This file
// tracks its flows during one such run: the handler's own, and those that parallel.go starts.
//
// A flow that cannot go on, for example at a sleep, halts: it gets ErrSuspended, and no further step. The halt of the
// handler's own flow becomes the verdict of the attempt, which is the snooze or the failure that the worker reports,
// whatever the handler returns.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"trine.example/trine/internal/wire"
)

// refusalsMax is how often a halted branch may ask for the same step before it counts as an endless loop.
const refusalsMax = 10

type branchKey struct{}

// A branch is one flow of a handler: the handler's own, or a function of All or First. Only its goroutine may take steps.
//
// Suppose that the handler starts a goroutine whose step asks for an approval, and then waits for that approval. If the
// wait came first, the job would be put off without having asked, and for ever. So a step from another goroutine ends
// the attempt, or makes the job dead if the job is put off already.
type branch struct {
	attempt *attempt
	// goroutine is the id of the goroutine that runs the branch.
	goroutine string
	// parent is nil for the handler's own flow.
	parent   *branch
	position position
	// interrupt ends the context of the branch.
	interrupt context.CancelCauseFunc
	isInStep  bool
	// locks has the locks that the branch has taken, and those of the branches around it. Some may be released by now.
	locks []*Lock
	// halts is empty for as long as the branch may take steps.
	halts []halt
	// refusals counts how often it has asked for each step after it had to stop.
	refusals map[string]int
	// failures has the steps whose errors the branch has got, until those are final.
	failures map[stepID]bool
	// unanswered has the failed functions after which the branch has not taken another step yet: see step_replay.go.
	unanswered map[stepID]bool
	// abandonments has the waits that the branch has left behind, because All has failed, until that is stored.
	abandonments map[abandonment]bool
	// used has the steps that the branch has taken, and agesMs the ages of their outcomes. Both include the branches
	// that it has joined.
	used   []stepID
	agesMs []int64
	// err is what the branch's function has returned to All or First. It counts only if the branch has not halted.
	err error
}

// A halt is why a branch takes no further step in this run.
type halt struct {
	why  haltKind
	id   stepID
	wait time.Duration
	// err is the failure of a retry.
	err error
}

type haltKind int

const (
	haltIdle      haltKind = iota // It sleeps or waits for a signal, so the job may go on without it.
	haltAbandoned                 // The same, and an earlier run has gone on without it.
	haltBusy                      // It waits for a called job, or for the cluster.
	haltRetry                     // A function has failed, and has attempts left.
)

// A stepRetry fails an attempt that counts for a step, and not for the job.
type stepRetry struct {
	cause error
	delay time.Duration
}

func (r stepRetry) Error() string { return fmt.Sprint(r.cause) }

func (b *branch) isRoot() bool { return b.parent == nil }

func (b *branch) isHalted() bool { return len(b.halts) > 0 }

// run calls a function as this branch in the calling goroutine, and turns its panic into an error.
func (b *branch) run(ctx context.Context, fn func(context.Context) error) (err error) {
	defer catch(&err)
	ctx = context.WithValue(ctx, branchKey{}, b)
	ctx, b.interrupt = context.WithCancelCause(ctx)
	defer b.interrupt(nil)
	b.goroutine = goroutineID()
	return fn(leaseContext{ctx, b.attempt.lease})
}

// goroutineID returns the id of the calling goroutine. Go tells it only in the first line of a stack, such as
// "goroutine 18 [running]:".
func goroutineID() string {
	var buffer [32]byte
	length := runtime.Stack(buffer[:], false)
	afterPrefix := strings.TrimPrefix(string(buffer[:length]), "goroutine ")
	id, _, _ := strings.Cut(afterPrefix, " ")
	return id
}

// currentBranch returns the caller's branch, if that may go on. what names the caller in errors.
func currentBranch(ctx context.Context, what string) (*branch, error) {
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b == nil {
		return nil, invalid("%s needs the context that a worker gives to a handler; in a test, use trinetest.Run", what)
	}
	if b.goroutine != goroutineID() {
		err := invalid("%s needs the goroutine of its handler; run steps side by side with trine.All", what)
		b.attempt.refuseForeignStep(what, err)
		return nil, err
	}
	if b.isInStep {
		return nil, invalid("%s is inside a step, which a later attempt would skip; put one after the other", what)
	}
	if b.isHalted() {
		return nil, b.refuse(what, ErrSuspended)
	}
	if verdict := b.attempt.steps.currentVerdict(); verdict != nil {
		return nil, b.refuse(what, verdict)
	}
	return b, nil
}

// noteLock records a new lock in the caller's branch, if it has one.
func noteLock(ctx context.Context, lock *Lock) {
	b, _ := ctx.Value(branchKey{}).(*branch)
	if b != nil && b.goroutine == goroutineID() {
		b.locks = append(b.heldLocks(), lock)
	}
}

// heldLocks returns a new list of the locks that are neither released nor lost.
func (b *branch) heldLocks() []*Lock {
	return slices.DeleteFunc(slices.Clone(b.locks), func(lock *Lock) bool { return lock.lease.ctx.Err() != nil })
}

// checkNoLock refuses a wait under a lock. The run would end, and the next one go on under another grant.
func (b *branch) checkNoLock(id stepID) error {
	held := b.heldLocks()
	if len(held) == 0 {
		return nil
	}
	const choices = "release the lock before this step, or give the jobs an ordering key"
	return invalid("step %q would release lock %q, because a job that waits holds no lock; %s", id.name, held[0].Name, choices)
}

// refuse returns why the branch takes no step. A loop that retries after any error would keep its slot for ever, so it
// is ended by a panic, which run catches.
func (b *branch) refuse(what string, err error) error {
	if b.refusals == nil {
		b.refusals = map[string]int{}
	}
	b.refusals[what]++
	if b.refusals[what] > refusalsMax {
		panic(fmt.Errorf("a loop keeps taking %s: %w", what, err))
	}
	return err
}

// refuseForeignStep fails the attempt for a step that comes from the wrong goroutine.
func (a *attempt) refuseForeignStep(what string, err error) {
	if a.steps.decide(err) {
		return
	}
	// An earlier verdict holds, and may have put the job off. Only the cluster can end the job then.
	request := wire.QueueLateStep{QueueReceipt: a.job.delivery(), Name: truncate(what, stepNameBytesMax)}
	late := call{request: request, retryForever: true}
	_ = a.in.client.do(a.in.reporting, late, nil)
}

// halt stops the branch. It ends the context too, in case the function ignores the error. Only the root ends the
// attempt: All and First collect the halts of the other branches.
func (b *branch) halt(halts ...halt) error {
	b.halts = halts
	if b.isRoot() {
		b.attempt.steps.decide(b.verdictOfHalts())
		b.attempt.interrupt(ErrSuspended)
	}
	b.interrupt(ErrSuspended)
	return ErrSuspended
}

// haltsOf returns the halts of these kinds.
func haltsOf(halts []halt, kinds ...haltKind) []halt {
	return slices.DeleteFunc(slices.Clone(halts), func(h halt) bool { return !slices.Contains(kinds, h.why) })
}

func shortestWait(halts []halt) time.Duration {
	return slices.MinFunc(halts, func(one, other halt) int { return cmp.Compare(one.wait, other.wait) }).wait
}

// verdictOfHalts returns what the worker reports for a halted handler: a failure if any step has to be retried, and
// otherwise a snooze until the first wait ends.
func (b *branch) verdictOfHalts() error {
	if retries := haltsOf(b.halts, haltRetry); len(retries) > 0 {
		return stepRetry{cause: retries[0].err, delay: shortestWait(retries)}
	}
	waits := haltsOf(b.halts, haltIdle, haltBusy)
	if len(waits) == 0 {
		// Nothing would wake the job.
		return invalid("an earlier run has left step %q for an error that has not come again: return it from a step", b.halts[0].id.name)
	}
	return Snooze(shortestWait(waits))
}

// failAttempt halts all branches for an error that is not stored, and returns it. Such an error must not decide which
// steps run, because the next run may not meet it. The functions of other branches still finish.
func (b *branch) failAttempt(err error) error {
	verdict := err
	if errors.Is(err, ErrTooLarge) {
		verdict = Reject(err)
	}
	b.attempt.steps.decide(verdict)
	if b.isRoot() {
		b.attempt.interrupt(err)
	}
	b.interrupt(err)
	return err
}
