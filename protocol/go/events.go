package trine

// This file follows the stream of a job, to which its handler adds with Emit.

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"time"

	"trine.example/trine/internal/wire"
)

// eventsWait is the wait of one request for events.
const eventsWait = 25 * time.Second

// An EventKind says what an [Event] means.
type EventKind string

const (
	EventValue   EventKind = "value"   // The job has emitted Value.
	EventRestart EventKind = "restart" // A part of the job runs again, so drop the earlier events with this Step.
	EventMissed  EventKind = "missed"  // Count events were dropped or erased before this reader has got them.
	EventEnd     EventKind = "end"     // The job is dead or has left its queue. This is the last event.
)

// An Event is an item of a job's stream.
type Event struct {
	// Offset is the position up to which the reader has got. Give it as after to go on from here.
	Offset uint64
	Kind   EventKind
	// Step is the part of the job that has emitted the event: the name of a step, "after NAME" for the code that follows
	// a step, or empty before the first step.
	Step  string
	Value json.RawMessage
	// Count belongs to [EventMissed].
	Count uint64
	// State and Summary belong to [EventEnd], and are as in [Status].
	State   State
	Summary string
}

// Events yields the events that a job adds with [Emit], from the one after an offset, or with 0 from the first. It waits
// for new ones through any outage, and ends after [EventEnd] or an error. To stop earlier, leave the loop or end the
// context.
//
// A stream keeps its newest 64 MiB. After the end of its job, it stays for [Task.Keep], and at least for ten minutes.
func (t Task[A, R]) Events(ctx context.Context, c *Client, job Ref, after uint64) iter.Seq2[Event, error] {
	return c.Queue(t.Queue).Events(ctx, job, after)
}

// Events is like [Task.Events], for a job of any task. A [JobRef] without a Queue names a job of this queue.
func (q Queue) Events(ctx context.Context, job Ref, after uint64) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		ref := job.ref()
		ref.Queue = cmp.Or(ref.Queue, q.name)
		ref, err := q.client.withID(ctx, ref, "Events")
		if err != nil {
			yield(Event{}, err)
			return
		}
		request := wire.QueueEvents{Queue: ref.Queue, Partition: ref.Partition, ID: ref.ID, After: after, WaitMs: ms(eventsWait)}
		for {
			var page eventsPage
			if err := q.client.do(ctx, call{request: request, wait: eventsWait, retryForever: true}, &page); err != nil {
				yield(Event{}, err)
				return
			}
			for _, event := range page.items(request.After) {
				if !yield(event, nil) {
					return
				}
			}
			if page.Ended {
				return
			}
			request.After = page.After
		}
	}
}

// An eventsPage is an answer of queue/events.
type eventsPage struct {
	Events []struct {
		Offset  uint64
		Step    string
		Value   payload
		Restart bool
	}
	Missed, After uint64
	Ended         bool
	State         State
	Summary       string
}

func (p *eventsPage) eachPayload(visit func(*payload)) {
	for i := range p.Events {
		visit(&p.Events[i].Value)
	}
}

// items returns what a reader gets of a page that it has asked for with this offset.
func (p *eventsPage) items(after uint64) (items []Event) {
	if p.Missed > 0 {
		items = append(items, Event{Offset: after + p.Missed, Kind: EventMissed, Count: p.Missed})
	}
	for _, event := range p.Events {
		if event.Restart {
			items = append(items, Event{Offset: event.Offset, Kind: EventRestart, Step: event.Step})
		} else {
			items = append(items, Event{Offset: event.Offset, Kind: EventValue, Step: event.Step, Value: event.Value.bytes})
		}
	}
	if p.Ended {
		items = append(items, Event{Offset: p.After, Kind: EventEnd, State: p.State, Summary: p.Summary})
	}
	return items
}
