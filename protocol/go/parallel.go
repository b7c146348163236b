package trine

// This file runs branches side by side: All waits for each of them, and First for one. Each branch runs until it has
// returned or halted (branch.go), and only then does the parent decide. So it decides by stored outcomes, and not by
// which goroutine happens to be faster.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

// fork runs each function as a branch until it has returned. It also returns the halts of all.
func (b *branch) fork(ctx context.Context, functions []func(context.Context) error) (children []*branch, halts []halt, err error) {
	b.forgetDecided()
	var running sync.WaitGroup
	for _, fn := range functions {
		child := &branch{attempt: b.attempt, parent: b, failures: maps.Clone(b.failures), abandonments: maps.Clone(b.abandonments)}
		child.locks = b.heldLocks()
		child.position.after = b.position.name()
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
	for _, child := range children {
		b.position.adoptHeld(&child.position)
	}
	if history := b.attempt.steps.history; b.isRoot() && history != nil {
		history.remaining.skipLosers()
	}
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
	forkedAt := parent.position.name()
	for _, child := range children {
		parent.position.join(&child.position, forkedAt)
	}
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
		// The handler gets the error, and so goes on without this wait.
		abandoned := parent.attempt.steps.abandon(left.id)
		parent.abandonments = addAll(parent.abandonments, map[abandonment]bool{abandoned: true})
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
		// An earlier run has chosen the winner, so only that one runs.
		parent.attempt.steps.history.remaining.noteChoice(stored)
		decided, _ := decode[string](stored.Value.bytes, "the label")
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
	// Several waits may have ended while the job had no worker. The oldest outcome was the first.
	winner := slices.MaxFunc(ended, func(one, other *branch) int { return cmp.Compare(one.ageMs(), other.ageMs()) })
	position := slices.Index(children, winner)
	losers := slices.Delete(children, position, position+1)
	label = branches[position].Label
	// The label is stored before the join, or else that step would count as the handler's answer to a failure of the
	// winner.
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
	// A branch that is invalid, or repeats a label, has added nothing.
	if len(labels) == 0 || len(labels) < len(branches) {
		return invalid("step %.200q needs at least one branch, and each needs Run and a Label of its own in UTF-8", name)
	}
	return nil
}

// storeWinner stores the winner's label as a step. Before that, it frees the names of the losers' steps, and tells the
// cluster not to wake the job for their waits. Those are not marked as abandoned, since no replay runs a loser.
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
