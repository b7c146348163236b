package trine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

// refusalsMax is how often a halted branch may ask for the same step before it counts as an endless loop.
const refusalsMax = 10

type branchKey struct{}

// A branch is one flow of a handler: the handler's own, or a function of All or First. Only its goroutine may take steps.
// Nothing tells when another goroutine has taken its steps, so a wait could put the job off for ever without them.
// So such a step ends the attempt, or makes the job dead if the job is put off already.
type branch struct {
	attempt *attempt
	// goroutine is the id of the goroutine that runs the branch.
	goroutine string
	// isRoot is set for the handler's own flow.
	isRoot bool
	// interrupt ends the context of the branch.
	interrupt context.CancelCauseFunc
	isInStep  bool
	// halts is empty for as long as the branch may take steps.
	halts []halt
	// refusals counts how often it has asked for each step in vain.
	refusals map[string]int
	// failures has the steps whose errors the branch has got.
	failures map[stepID]bool
	// unanswered has the failed functions that no other step has followed yet.
	unanswered map[stepID]bool
	// abandonments has the waits that the branch has left behind, because All has failed.
	abandonments map[abandonment]bool
	// used has its steps, and agesMs the ages of their outcomes. Both include the branches that it has joined.
	used   []stepID
	agesMs []int64
	// err is what the function of a child has returned. That counts only without a halt.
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
	if b.isRoot {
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

// verdictOfHalts lets a retry outrank a suspension.
func (b *branch) verdictOfHalts() error {
	s := &b.attempt.steps
	if retries := haltsOf(b.halts, haltRetry); len(retries) > 0 {
		if !s.history.storesFailures {
			return retries[0].err
		}
		return stepRetry{cause: retries[0].err, delay: shortestWait(retries)}
	}
	waits := haltsOf(b.halts, haltIdle, haltBusy)
	if len(waits) == 0 {
		// Nothing would wake the job.
		return invalid("an earlier run has left step %q for an error that has not come again: return it from a step", b.halts[0].id.name)
	}
	return cmp.Or(s.checkWait(), Snooze(shortestWait(waits)))
}

// failAttempt halts all branches for an error that is not stored, and returns it. Such an error must not decide which
// steps run, because the next run may not meet it. The functions of other branches still finish.
func (b *branch) failAttempt(err error) error {
	verdict := err
	if errors.Is(err, ErrTooLarge) {
		verdict = Reject(err)
	}
	b.attempt.steps.decide(verdict)
	if b.isRoot {
		b.attempt.interrupt(err)
	}
	b.interrupt(err)
	return err
}

// fork runs each function as a branch until it has returned. It also returns the halts of all.
func (b *branch) fork(ctx context.Context, functions []func(context.Context) error) (children []*branch, halts []halt, err error) {
	var running sync.WaitGroup
	for _, fn := range functions {
		child := &branch{attempt: b.attempt, failures: maps.Clone(b.failures), abandonments: maps.Clone(b.abandonments)}
		// This error stays if the function ends its goroutine and never returns.
		child.err = errGoexit
		children = append(children, child)
		running.Add(1)
		go func() {
			defer running.Done()
			child.err = child.run(ctx, fn)
		}()
	}
	running.Wait()
	if err := cmp.Or(b.attempt.steps.currentVerdict(), b.interruption(ctx)); err != nil {
		return nil, nil, b.failAttempt(err)
	}
	for _, child := range children {
		halts = append(halts, child.halts...)
	}
	return children, halts, nil
}

func (b *branch) hasSnoozed() bool { return !b.isHalted() && isSnooze(b.err) }

// haltIfSnoozed ends the attempt if a child has snoozed. That is no outcome, so the handler must not compensate for it.
func (b *branch) haltIfSnoozed(ctx context.Context, children []*branch) (err error) {
	for _, child := range children {
		if child.hasSnoozed() {
			refusal := b.attempt.steps.prepareSnooze(ctx, slices.Collect(maps.Keys(child.failures)))
			err = cmp.Or(refusal, err, child.err)
		}
	}
	if err == nil {
		return nil
	}
	return b.failAttempt(err)
}

// join takes over what children have seen, apart from their halts.
func (b *branch) join(children ...*branch) {
	for _, child := range children {
		b.failures = addAll(b.failures, child.failures)
		b.unanswered = addAll(b.unanswered, child.unanswered)
		b.abandonments = addAll(b.abandonments, child.abandonments)
		b.used = append(b.used, child.used...)
		b.agesMs = append(b.agesMs, child.agesMs...)
	}
}

// addAll adds to a set that may be nil.
func addAll[K comparable](set, more map[K]bool) map[K]bool {
	if set == nil {
		return maps.Clone(more)
	}
	maps.Copy(set, more)
	return set
}

// ageMs is the age of the newest outcome among the steps of the branch.
func (b *branch) ageMs() int64 {
	if len(b.agesMs) == 0 {
		return 0
	}
	return slices.Min(b.agesMs)
}

// All runs functions with steps side by side, each with a context of its own, until each has returned. It returns
// [ErrSuspended] while one retries a step or waits for a call, so that no compensation runs beside unfinished work.
// Otherwise it returns their errors, and without any, ErrSuspended while one sleeps or waits for a signal.
// A step in a goroutine that you start yourself is refused, because the worker could not tell when it is safe to
// suspend the job.
func All(ctx context.Context, functions ...func(context.Context) error) error {
	parent, err := currentBranch(ctx, "All")
	if err != nil {
		return err
	}
	if err := parent.follow(ctx, stepID{kind: "All"}); err != nil {
		return err
	}
	children, halts, err := parent.fork(ctx, functions)
	if err != nil {
		return err
	}
	if err := parent.haltIfSnoozed(ctx, children); err != nil {
		return err
	}
	parent.join(children...)
	var errs []error
	for _, child := range children {
		// Whatever a branch returns after its halt is no failure.
		if !child.isHalted() {
			errs = append(errs, child.err)
		}
	}
	err = errors.Join(errs...)
	hasUnfinishedWork := len(haltsOf(halts, haltBusy, haltRetry)) > 0
	if hasUnfinishedWork || (err == nil && len(halts) > 0) {
		return parent.halt(halts...)
	}
	for _, left := range halts {
		parent.abandonments = addAll(parent.abandonments, map[abandonment]bool{parent.attempt.steps.abandon(left.id): true})
	}
	return err
}

// A Branch is one of the functions of [First].
type Branch[T any] struct {
	Label string
	Run   func(context.Context) (T, error)
}

// First is a step that runs functions like [All], but waits only for the one that ends first. It returns that one's
// label, with its value or its error, and until then [ErrSuspended]. Later runs of the job call only that function.
// Act on the label afterwards. If two waits are over when the job wakes, both functions run to their end.
func First[T any](ctx context.Context, name string, branches ...Branch[T]) (label string, value T, err error) {
	if err := checkBranches(name, branches); err != nil {
		return "", value, err
	}
	id := stepID{"run", name}
	parent, err := enter(ctx, id)
	if err != nil {
		return "", value, err
	}
	if stored := parent.attempt.steps.history.find(id); stored.hasOutcome() {
		decided, _ := decode[string](stored.Value, "the label")
		branches = slices.DeleteFunc(slices.Clone(branches), func(branch Branch[T]) bool { return branch.Label != decided })
		if len(branches) == 0 {
			return "", value, parent.failAttempt(invalid("%q has won step %q in an earlier run; keep a branch with that label", decided, name))
		}
	}
	values := make([]T, len(branches))
	var functions []func(context.Context) error
	for i, branch := range branches {
		functions = append(functions, func(ctx context.Context) (err error) {
			values[i], err = branch.Run(ctx)
			return err
		})
	}
	children, halts, err := parent.fork(ctx, functions)
	if err != nil {
		return "", value, err
	}
	ended := slices.DeleteFunc(slices.Clone(children), func(child *branch) bool { return child.isHalted() || child.hasSnoozed() })
	if len(ended) == 0 {
		if err := parent.haltIfSnoozed(ctx, children); err != nil {
			return "", value, err
		}
		parent.join(children...)
		return "", value, parent.halt(halts...)
	}
	winner := slices.MaxFunc(ended, func(one, other *branch) int { return cmp.Compare(one.ageMs(), other.ageMs()) })
	position := slices.Index(children, winner)
	losers := slices.Delete(children, position, position+1)
	label = branches[position].Label
	// The label is stored before the join, so a failure of the winner does not count as handled by it.
	if err := parent.storeWinner(ctx, id, label, losers); err != nil {
		return "", value, err
	}
	parent.join(winner)
	return label, values[position], winner.err
}

func checkBranches[T any](name string, branches []Branch[T]) error {
	labels := map[string]bool{}
	for _, branch := range branches {
		if branch.Label != "" && utf8.ValidString(branch.Label) && branch.Run != nil {
			labels[branch.Label] = true
		}
	}
	if len(labels) == 0 || len(labels) < len(branches) {
		return invalid("step %.200q needs at least one branch, and each needs Run and a Label of its own in UTF-8", name)
	}
	return nil
}

// storeWinner lets the losers no longer wake the job, and frees the names of their steps.
func (b *branch) storeWinner(ctx context.Context, id stepID, label string, losers []*branch) error {
	var waits []stepID
	for _, loser := range losers {
		b.attempt.steps.release(loser.used...)
		for _, halted := range loser.halts {
			waits = append(waits, halted.id)
		}
	}
	if err := b.attempt.steps.history.ignore(ctx, waits, false); err != nil {
		return b.failAttempt(err)
	}
	text, _ := marshal(label)
	_, err := b.take(ctx, id, action{request: wire.QueueStep{Result: text}})
	return err
}
