package trine

// This file has the step that runs a job for each of many items. It is stored like a call, and step_run.go takes it like
// one. Only its requests and the form of its value differ.

import (
	"context"
	"encoding/json"
	"fmt"
	"math"

	"trine.example/trine/internal/wire"
)

// mapItemsMax is a node's limit.
const mapItemsMax = 100_000

// MapOpts has the options of [Task.Map].
type MapOpts struct {
	// SendOpts applies to each job, as in [Task.Call].
	SendOpts
	// AtOnce is the most jobs that have begun and not ended at a time; by default all. It excludes Delay and At.
	AtOnce int
}

// An ItemOutcome is how the job of one item of [Task.Map] has ended.
type ItemOutcome[R any] struct {
	Value R
	// Err is a [JobError] if the job is dead or gone, and otherwise nil.
	Err error
}

// Map is one step that sends the task once for each of up to 100,000 items. It returns [ErrSuspended] until all those
// jobs have ended, and then their outcomes in the order of the items. A job that fails does not stop the others, and is
// no error of Map. The jobs are children of this one, like that of [Task.Call].
//
// Each run of the handler has to give the same items, so compute them in a [Step] if they could change. An item that has
// no JSON fails the attempt before any job is sent. Without items, no step is stored.
//
// The outcomes count for the 64 MiB of the job's steps. If the task's queue has partitions, all jobs go to the first.
func (t Task[A, R]) Map(ctx context.Context, name string, items []A, opts *MapOpts) ([]ItemOutcome[R], error) {
	o := orZero(opts)
	if err := o.check(name, len(items)); err != nil {
		return nil, err
	}
	id := stepID{"call", name}
	b, err := enter(ctx, id)
	if err != nil {
		return nil, err
	}
	history := b.attempt.steps.history
	if len(items) == 0 {
		if !history.find(id).isNew() {
			return nil, b.failAttempt(otherItems(name, "no items, but had some"))
		}
		return []ItemOutcome[R]{}, nil
	}
	text, err := b.take(ctx, id, action{mapped: &mapping{
		request: wire.QueueMap{To: t.queue(), Items: len(items), AtOnce: int64(o.AtOnce), HasPriority: o.namesPriority()},
		message: func(position int) (wire.MappedMessage, error) {
			message, err := t.message(items[position], o.SendOpts)
			return wire.MappedMessage{Message: message, Detached: o.Detached, KeepMs: ms(t.Keep)}, err
		},
	}})
	if err != nil {
		return nil, err
	}
	outcomes, err := readOutcomes[R](history, name, text, len(items))
	if err != nil {
		// The step has not failed, so the handler must not compensate for it.
		return nil, b.failAttempt(err)
	}
	return outcomes, nil
}

func (o MapOpts) check(name string, items int) error {
	switch {
	case items > mapItemsMax:
		return tooLarge("map %.200q has %d items, and the limit is %d: give each job several of them", name, items, mapItemsMax)
	case o.AtOnce < 0 || int64(o.AtOnce) > math.MaxUint32:
		return invalid("AtOnce of map %.200q is %d; give 0 for no limit, or up to 2^32 - 1", name, o.AtOnce)
	case o.AtOnce > 0 && (o.Delay > 0 || !o.At.IsZero()):
		return invalid("with AtOnce, the jobs of map %.200q wait for their turn: leave out Delay and At, and sleep before it", name)
	}
	return o.checkForChild("map", name)
}

func otherItems(name, difference string) error {
	return invalid("map %q has %s in an earlier run; compute the items in a step, so that each run has the same", name, difference)
}

// A mapping has what a map sends. It makes the messages only on demand, because a replay needs none.
type mapping struct {
	// request lacks the delivery, the name and the messages.
	request wire.QueueMap
	message func(position int) (wire.MappedMessage, error)
}

// firstMessages encodes so many items.
func (m *mapping) firstMessages(name string, count int) ([]wire.MappedMessage, error) {
	messages := make([]wire.MappedMessage, count)
	for i := range messages {
		message, err := m.message(i)
		if size := len(message.Body); err == nil && size > bodyBytesMax {
			err = tooLarge("the JSON of its job has %d bytes, and the limit is %d", size, bodyBytesMax)
		}
		if err != nil {
			return nil, fmt.Errorf("item %d of map %q cannot be sent: %w", i, name, err)
		}
		messages[i] = message
	}
	return messages, nil
}

// storeMap sends the jobs that the map lacks. The node says where to go on, so a later run skips what this one has sent.
func (b *branch) storeMap(ctx context.Context, id stepID, m *mapping) (step, error) {
	history := b.attempt.steps.history
	known := history.find(id)
	count := m.request.Items
	if known.Job != nil {
		// All jobs are sent, and the request only lets their end wake this job.
		count = 1
	}
	messages, err := m.firstMessages(id.name, count)
	if err != nil {
		return step{}, err
	}
	for request := m.request; ; {
		request.Messages = firstBatch(messages[request.From:])
		stored, next, err := history.storeItems(ctx, id, request)
		if err != nil {
			return step{}, err
		}
		if known.isNew() {
			b.noteProgress()
		}
		if next == nil {
			return stored, nil
		}
		if *next < 0 || *next >= count {
			return step{}, fmt.Errorf("trine: the node asks for item %d of map %q, which has %d to send", *next, id.name, count)
		}
		if cause := b.interruption(ctx); cause != nil {
			return step{}, cause
		}
		request.From = *next
	}
}

// firstBatch returns as many of the messages as fit into a request, and one at least.
func firstBatch(messages []wire.MappedMessage) []wire.MappedMessage {
	messages = messages[:min(len(messages), batchMax)]
	bytes := 0
	for i := range messages {
		if bytes += messageBytes(&messages[i].Message); bytes > batchBytesMax && i > 0 {
			return messages[:i]
		}
	}
	return messages
}

// readOutcomes decodes the value of a map's step, which has so many items in this run.
func readOutcomes[R any](h *history, name string, text []byte, items int) ([]ItemOutcome[R], error) {
	stored, err := h.storedOutcomes(text)
	if err != nil {
		return nil, fmt.Errorf("trine: step %q does not have the outcomes of a map: %w", name, err)
	}
	if len(stored) != items {
		return nil, otherItems(name, fmt.Sprintf("%d items, but had %d", items, len(stored)))
	}
	outcomes := make([]ItemOutcome[R], items)
	for i, text := range stored {
		if outcomes[i], err = readOutcome[R](text); err != nil {
			return nil, fmt.Errorf("item %d of map %q: %w", i, name, err)
		}
	}
	return outcomes, nil
}

// readOutcome decodes [RESULT], or a text that says why the job has no result.
func readOutcome[R any](text json.RawMessage) (outcome ItemOutcome[R], err error) {
	if text[0] == '[' {
		outcome.Value, err = decodeOrRecover[R](text[1:len(text)-1], "the result")
		return outcome, err
	}
	var reason string
	err = json.Unmarshal(text, &reason)
	return ItemOutcome[R]{Err: childError(reason)}, err
}

// storedOutcomes joins the outcomes of a map. Its step has only the last ones, and names the steps with the others.
func (h *history) storedOutcomes(text []byte) ([]json.RawMessage, error) {
	var value struct {
		Pages    []string
		Outcomes []json.RawMessage
	}
	if err := json.Unmarshal(text, &value); err != nil {
		return nil, err
	}
	var all []json.RawMessage
	for _, name := range value.Pages {
		var page []json.RawMessage
		if err := json.Unmarshal(h.find(stepID{"run", name}).Value.bytes, &page); err != nil {
			return nil, fmt.Errorf("its page %q cannot be read: %w", name, err)
		}
		all = append(all, page...)
	}
	return append(all, value.Outcomes...), nil
}
