package trine

// This file sends the events of one attempt. One request is in flight at a time, and the next takes what has been emitted
// meanwhile. So a single event goes at once, and a flood goes in large batches.

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"trine.example/trine/internal/wire"
)

const (
	// eventBytesMax bounds one event, and also the events of one request.
	eventBytesMax = 1 << 20
	// Emit waits while the buffer has so many events or bytes.
	bufferedEventsMax = 4096
	bufferedBytesMax  = 4 << 20
)

// An eventBuffer has the events that the cluster has not confirmed yet. It has a goroutine only while there are any.
type eventBuffer struct {
	attempt *attempt

	mutex sync.Mutex
	// pending begins with the events of the request in flight.
	pending      []wire.NewEvent
	pendingBytes int
	// stored counts the events before those. With it, the node recognizes a request that is repeated.
	stored int64
	// err is why no more events are sent.
	err error
	// changed closes when stored or err changes. It is nil unless somebody waits.
	changed chan struct{}
	// stopSending is nil unless the goroutine runs.
	stopSending context.CancelFunc
}

func isBufferFull(events, bytes int) bool {
	return events >= bufferedEventsMax || bytes >= bufferedBytesMax
}

// add never waits, so call awaitRoom first.
func (e *eventBuffer) add(events ...wire.NewEvent) error {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.err != nil || len(events) == 0 {
		return e.err
	}
	e.pending = append(e.pending, events...)
	for _, event := range events {
		e.pendingBytes += len(event.Value)
	}
	if e.stopSending == nil {
		// Like an acknowledgement, the last events of a job that is done are repeated beyond the end of its lease.
		var sending context.Context
		sending, e.stopSending = context.WithCancel(e.attempt.in.reporting)
		go e.sendLoop(sending)
	}
	return nil
}

func (e *eventBuffer) awaitRoom(ctx context.Context) error {
	return e.await(ctx, func() bool { return !isBufferFull(len(e.pending), e.pendingBytes) })
}

// flush waits until the events so far are stored. It does not wait for those that other branches emit meanwhile.
func (e *eventBuffer) flush(ctx context.Context) error {
	e.mutex.Lock()
	emitted := e.stored + int64(len(e.pending))
	e.mutex.Unlock()
	return e.await(ctx, func() bool { return e.stored >= emitted })
}

// await checks the condition under the mutex.
func (e *eventBuffer) await(ctx context.Context, holds func() bool) error {
	for {
		e.mutex.Lock()
		if err := e.err; err != nil || holds() {
			e.mutex.Unlock()
			return err
		}
		if e.changed == nil {
			e.changed = make(chan struct{})
		}
		changed := e.changed
		e.mutex.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (e *eventBuffer) sendLoop(ctx context.Context) {
	for {
		batch, stored := e.nextBatch()
		if len(batch) == 0 {
			return
		}
		if err := e.send(ctx, batch, stored); err != nil {
			e.close(err)
			return
		}
		e.confirm(batch)
	}
}

// send repeats a request through any outage.
func (e *eventBuffer) send(ctx context.Context, batch []wire.NewEvent, stored int64) error {
	a := e.attempt
	request := wire.QueueEmit{QueueReceipt: a.job.delivery(), Events: batch, Emitted: &stored, KeepMs: ms(a.handler.keep)}
	if err := a.in.client.do(ctx, call{request: request, retryForever: true}, nil); err != nil {
		return a.failForEvents(err)
	}
	return nil
}

// nextBatch returns the events of the next request, and the number of those before them. Without any, the goroutine ends.
func (e *eventBuffer) nextBatch() (batch []wire.NewEvent, stored int64) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	count, bytes := 0, 0
	for count < min(len(e.pending), batchMax) && bytes+len(e.pending[count].Value) <= eventBytesMax {
		bytes += len(e.pending[count].Value)
		count++
	}
	if count == 0 {
		e.stopSending()
		e.stopSending, e.pending = nil, nil
	}
	return e.pending[:count], e.stored
}

func (e *eventBuffer) confirm(batch []wire.NewEvent) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.err != nil {
		return
	}
	for _, event := range batch {
		e.pendingBytes -= len(event.Value)
	}
	// Otherwise the array would keep the values alive.
	clear(batch)
	e.pending = e.pending[len(batch):]
	e.stored += int64(len(batch))
	e.wakeLocked()
}

// close drops the buffer, and refuses further events with this error.
func (e *eventBuffer) close(err error) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.err != nil {
		return
	}
	e.err, e.pending, e.pendingBytes = err, nil, 0
	if e.stopSending != nil {
		e.stopSending()
	}
	e.wakeLocked()
}

func (e *eventBuffer) wakeLocked() {
	if e.changed != nil {
		close(e.changed)
		e.changed = nil
	}
}

// failForEvents ends an attempt whose events are refused, since its stream would have a gap that no reader is told of.
// It returns the error for the handler.
func (a *attempt) failForEvents(refusal error) error {
	if errors.Is(refusal, ErrStaleReceipt) || errors.Is(refusal, ErrNotInFlight) {
		a.lease.end(fmt.Errorf("%w: %w", ErrLost, refusal))
		return context.Cause(a.lease.ctx)
	}
	err := fmt.Errorf("the events of the job are not stored: %w", refusal)
	a.steps.decide(err)
	a.interrupt(err)
	return err
}

var errEmitAfterEnd = invalid("the attempt is over; wait for the goroutines that emit before the handler returns")

// finishEvents stores the last events of an attempt that ends with this error, and returns the error to report.
func (a *attempt) finishEvents(ended error) error {
	if errors.Is(ended, ErrLost) && a.lease.ctx.Err() != nil {
		a.events.close(context.Cause(a.lease.ctx))
		return ended
	}
	defer a.events.close(errEmitAfterEnd)
	a.root.sendHeld()
	err := a.events.flush(a.in.reporting)
	if hasOwnFailure := ended != nil && !isSnooze(ended); err == nil || hasOwnFailure {
		return ended
	}
	if errors.Is(err, ErrStopping) {
		return Snooze(0)
	}
	return err
}
