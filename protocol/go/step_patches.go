package trine

// This file lets a workflow ask whether its run is older than a change to its code.

import (
	"context"
	"strconv"

	"trine.example/trine/internal/wire"
)

const patchPrefix = "trine:patched:"

// Patched lets a deploy change a workflow for new runs only. It returns false for a job that had already got past this
// place before the deploy, and true for any other. The answer is stored as a step, so it stays the same in all runs of
// the job. Unlike other steps, it may be asked again with the same name.
//
// The first question about a name is refused in a branch of [All] or [First], where the stored steps of the other
// branches would make a new job look old. Ask before the branches begin, and again in them if you like.
//
//	isTaxed, err := trine.Patched(ctx, "tax")
//	if err == nil && isTaxed {
//		_, err = trine.Step(ctx, "tax", addTax)
//	}
func Patched(ctx context.Context, name string) (bool, error) {
	if bytesMax := stepNameBytesMax - len(patchPrefix); name == "" || truncate(name, bytesMax) != name {
		return false, invalid("the name of a patch is %.200q; give 1 to %d bytes of UTF-8", name, bytesMax)
	}
	id := stepID{"run", patchPrefix + name}
	b, err := currentBranch(ctx, "patch "+strconv.Quote(name))
	if err != nil {
		return false, err
	}
	s := &b.attempt.steps
	if answer, isAsked := s.patches[name]; isAsked {
		return answer, nil
	}
	if !b.isRoot() {
		return false, invalid("patch %q is first asked in a branch; ask trine.Patched(ctx, %[1]q) before the branches begin", name)
	}
	// A deploy adds a patch on purpose, so unlike enter this does not check which step has followed a failure so far.
	if err := b.requireHistory(ctx, id); err != nil {
		return false, err
	}
	isNewRun := s.history.remaining.isEmpty()
	marker := action{request: wire.QueueStep{Result: data(strconv.FormatBool(isNewRun))}, isOfReplay: !isNewRun}
	text, err := b.take(ctx, id, marker)
	if err != nil {
		return false, err
	}
	answer, err := decode[bool](text, "the answer of patch "+strconv.Quote(name))
	if err != nil {
		return false, b.failAttempt(err)
	}
	s.patches = addAll(s.patches, map[string]bool{name: answer})
	return answer, nil
}
