package trine

// This file lets concurrent sends to one queue share a request, and concurrent puts.
//
// A call goes alone, and at once, if no other of its line is in flight. Otherwise it joins the line's open batch. A
// goroutine sends that as soon as the callers that are ready have had their turn, and takes whoever has joined by the
// time that it has its slots. No batch waits for a timer, or for the answer to another.
//
// Callers that have got their answers together are likely to call again. With an idle processor, the next batch would
// leave with only the first of them. So it waits until all of them run again.
//
// A batch stands only for the first try of its calls. It is never repeated after a failure: each call that it has not
// served goes on alone, under its own context and rules. So no batch stores a message after its caller was told that
// it is refused or not done, and one bad message costs the others one more request at most.

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// batchMax is the most messages, keys or receipts in one request.
	batchMax = 256
	// batchBytesMax bounds the request of a batch, well below the 1 MiB that nginx takes by default.
	batchBytesMax = 512 << 10
	// joinedBytesMax is the largest call that joins. A larger one gains nothing, and would hold up the others.
	joinedBytesMax = 32 << 10
)

// A joiner has the batches of one route. T is what a call adds to a batch.
type joiner[T any] struct {
	client *Client
	// request returns the request for some items. Without any, that has only the route and the queue.
	request func(line string, items []T) (wire.Request, idRun)
	// conflict tells whether two items must not share a batch. It may be nil.
	conflict func(a, b T) bool

	mutex sync.Mutex
	// lines has those with a request in flight.
	lines map[string]*line[T]
}

// A line has the calls that may share a batch.
type line[T any] struct {
	name string
	// requests counts the calls that have gone alone, and the batches, including the open one.
	requests int
	// waking counts those of the batches that are done, and have a member that has yet to notice.
	waking int
	open   *batch[T]
}

// The joiner's mutex guards a batch until done is closed.
type batch[T any] struct {
	members []*joinedCall[T]
	bytes   int
	// waiting counts the members that still wait for done. The last to give up cancels the batch.
	waiting int
	// users counts the members that have not ended, and the goroutine. The last one ends the ids.
	users  int
	ids    idRun
	cancel context.CancelFunc
	// overlapAfter is the shortest that a member wants.
	overlapAfter time.Duration
	// mayLeave ends the wait for the members of earlier batches.
	mayLeave chan struct{}
	// slotsWanted grows with the members.
	slotsWanted atomic.Int64
	// hasSlot is set once the batch no longer waits behind other requests.
	hasSlot atomic.Bool
	done    chan struct{}

	results []batchResult
	// failure is set if the whole request has failed.
	failure   *Error
	mayBeDone bool
}

// A batchResult is the answer for one message, key or receipt.
type batchResult struct {
	Sent    Sent
	Version Version
	Error   *Error
}

// A joinedCall is a call in a line. It has no batch if it goes alone.
type joinedCall[T any] struct {
	joiner *joiner[T]
	line   *line[T]
	batch  *batch[T]
	item   T
	began  time.Time
	// deadline is zero unless the caller's context has one.
	deadline time.Time
	// position is that in the request, if isSent.
	position       int
	isSent, isGone bool
	// isTooLate means that the call was left out, because its answer would hardly have come in time.
	isTooLate bool
}

// enter adds a call to a line. bytes is the most that it takes in a request. Call end when the call has ended.
func (j *joiner[T]) enter(ctx context.Context, name string, item T, bytes int) *joinedCall[T] {
	m := &joinedCall[T]{joiner: j, item: item, began: time.Now()}
	m.deadline, _ = ctx.Deadline()
	overlapAfter := shareOfDeadline(ctx, overlapTimeMax)
	mayJoin := bytes <= joinedBytesMax && ctx.Err() == nil

	j.mutex.Lock()
	defer j.mutex.Unlock()
	m.line = j.lineOf(name)
	l := m.line
	if l.requests == 0 || !mayJoin || j.conflictsWithOpenBatch(l, item) {
		l.requests++
		return m
	}
	if b := l.open; b == nil || len(b.members) == batchMax || b.bytes+bytes > batchBytesMax || b.waiting == 0 {
		j.openBatch(l)
	}
	b := l.open
	b.members = append(b.members, m)
	b.bytes += bytes
	b.slotsWanted.Store(int64(slotsForSize(len(b.members), b.bytes)))
	b.waiting++
	b.users++
	b.overlapAfter = max(min(b.overlapAfter, overlapAfter), overlapTimeMin)
	m.batch = b
	return m
}

// lineOf needs the mutex, as do the four methods after it.
func (j *joiner[T]) lineOf(name string) *line[T] {
	if j.lines == nil {
		j.lines = map[string]*line[T]{}
	}
	l := j.lines[name]
	if l == nil {
		l = &line[T]{name: name}
		j.lines[name] = l
	}
	return l
}

func (j *joiner[T]) conflictsWithOpenBatch(l *line[T], item T) bool {
	if j.conflict == nil || l.open == nil {
		return false
	}
	return slices.ContainsFunc(l.open.members, func(m *joinedCall[T]) bool { return j.conflict(m.item, item) })
}

func (j *joiner[T]) openBatch(l *line[T]) {
	if l.open != nil {
		wake(l.open.mayLeave)
	}
	ctx, cancel := context.WithCancel(context.Background())
	l.requests++
	l.open = &batch[T]{
		bytes:        batchOwnBytes(l.name),
		users:        1,
		cancel:       cancel,
		overlapAfter: overlapTimeMax,
		mayLeave:     make(chan struct{}, 1),
		done:         make(chan struct{}),
	}
	go j.run(ctx, l, l.open, l.waking > 0)
}

func (j *joiner[T]) endRequest(l *line[T]) {
	l.requests--
	if l.requests == 0 {
		delete(j.lines, l.name)
	}
}

func (j *joiner[T]) endWaking(l *line[T]) {
	l.waking--
	if l.waking == 0 && l.open != nil {
		wake(l.open.mayLeave)
	}
	j.endRequest(l)
}

// run sends a batch, and wakes its members.
func (j *joiner[T]) run(ctx context.Context, l *line[T], b *batch[T], areOthersWaking bool) {
	growStack()
	defer b.cancel()
	if areOthersWaking {
		<-b.mayLeave
	}
	runtime.Gosched()

	empty, _ := j.request(l.name, nil)
	joined := call{request: empty, endsAtFailure: true, batchSlots: &b.slotsWanted}
	joined.onStart = func() { j.closeBatch(l, b) }
	joined.lateBody = func() wire.Body { return j.seal(l.name, b) }
	j.mutex.Lock()
	joined.overlapAfter = b.overlapAfter
	j.mutex.Unlock()
	isOverlapped := joined.noteUnknown()
	var answer batchAnswer
	err := j.client.do(ctx, joined, &answer)

	j.mutex.Lock()
	defer j.mutex.Unlock()
	b.results = answer.Results
	errors.As(err, &b.failure)
	b.mayBeDone = *isOverlapped || hasOutcome(err, Unknown)
	if l.open == b {
		l.open = nil
	}
	b.cancel()
	close(b.done)
	l.waking++
	if b.waiting == 0 {
		j.endWaking(l)
	}
	b.release()
}

// closeBatch keeps further calls out of a batch that has got its slots.
func (j *joiner[T]) closeBatch(l *line[T], b *batch[T]) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	b.hasSlot.Store(true)
	if l.open == b {
		l.open = nil
	}
}

// seal returns the request for the members that still want it.
func (j *joiner[T]) seal(name string, b *batch[T]) wire.Body {
	now := time.Now()
	j.mutex.Lock()
	items := make([]T, 0, len(b.members))
	// A try that overlaps another may get here after the batch has ended.
	if !b.isDone() {
		for _, m := range b.members {
			m.isTooLate = !m.deadline.IsZero() && m.deadline.Sub(now) < min(answerReserve, m.deadline.Sub(m.began)/3)
			if !m.isGone && !m.isTooLate {
				m.isSent, m.position = true, len(items)
				items = append(items, m.item)
			}
		}
	}
	request, ids := j.request(name, items)
	b.ids = ids
	if len(items) == 0 {
		b.cancel()
	}
	j.mutex.Unlock()
	return wire.Encode(request)
}

func (b *batch[T]) isDone() bool {
	select {
	case <-b.done:
		return true
	default:
		return false
	}
}

// release needs the mutex.
func (b *batch[T]) release() {
	if b.users--; b.users == 0 {
		b.ids.end()
	}
}

// await returns the result of a call that its batch has served. Otherwise it returns an error that ends the call, or
// else what the call has to know to go on alone.
func (m *joinedCall[T]) await(ctx context.Context) (served *batchResult, earlier *earlierTry, err error) {
	b := m.batch
	if b == nil {
		return nil, nil, nil
	}
	earlier = &earlierTry{began: m.began}
	select {
	case <-b.done:
	case <-ctx.Done():
	}
	if isDone := m.stopWaiting(); !isDone {
		return nil, earlier, m.noteGivingUp(ctx, earlier)
	}
	switch {
	case m.isTooLate:
		return nil, nil, waitedTooLong(context.DeadlineExceeded)
	case !m.isSent:
		return nil, earlier, nil
	case b.failure != nil && b.failure.isOfOldNode:
		return nil, nil, b.failure.clone()
	case b.failure != nil && b.failure.isFinal():
		// The refusal may be that of another member.
	case b.failure != nil:
		earlier.failure = b.failure.clone()
	case m.position >= len(b.results):
		earlier.failure = &Error{Code: ErrUnreachable, Outcome: Unknown, Detail: "the answer to a batch lacks a result"}
	case b.results[m.position].Error != nil:
		earlier.failure = b.results[m.position].Error.normalized()
	default:
		return &b.results[m.position], nil, nil
	}
	earlier.mayBeDone = b.mayBeDone
	return nil, earlier, nil
}

// stopWaiting tells whether the batch has ended. If not, the call gives up.
func (m *joinedCall[T]) stopWaiting() (isDone bool) {
	m.joiner.mutex.Lock()
	defer m.joiner.mutex.Unlock()
	b := m.batch
	isDone = b.isDone()
	m.isGone = true
	b.waiting--
	if b.waiting == 0 && isDone {
		m.joiner.endWaking(m.line)
	} else if b.waiting == 0 {
		b.cancel()
	}
	return isDone
}

// noteGivingUp returns the error of a call that was still in line. Any other gets its error from its own flight.
func (m *joinedCall[T]) noteGivingUp(ctx context.Context, earlier *earlierTry) error {
	if !m.batch.hasSlot.Load() {
		return waitedTooLong(contextError(ctx))
	}
	earlier.failure = unanswered(m.joiner.client.current.Load(), nil, m.isSent)
	return nil
}

func (m *joinedCall[T]) end() {
	m.joiner.mutex.Lock()
	defer m.joiner.mutex.Unlock()
	if m.batch == nil {
		m.joiner.endRequest(m.line)
	} else {
		m.batch.release()
	}
}

// escapedBytes is the most that a text takes in JSON.
func escapedBytes(text string) int { return len(`\u0000`) * len(text) }

// batchOwnBytes is the most that a batch takes without its items.
func batchOwnBytes(queue string) int { return 256 + escapedBytes(queue) }
