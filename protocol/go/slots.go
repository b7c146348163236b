package trine

// This file bounds the new work that a client has in flight. A busy node lets such a request wait for seconds, and each
// takes its memory meanwhile, and a connection if there is no stream. Without a bound, a flood would use up what a node
// allows one address, and the client's renewals would get nothing.
//
// Each try of new work holds a slot, and a call holds none while it pauses. A large request or batch holds several, and
// starts as soon as one is free. Sends, cache writes and takes have separate slots. All other requests need none.

import (
	"cmp"
	"container/list"
	"context"
	"encoding/json"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// laneSlotsMax bounds the requests with sends to one queue or topic, the cache writes, and the takes.
	laneSlotsMax = 128
	// slotsMax bounds all sends. It is higher, so that one queue without a leader cannot hold up the others.
	slotsMax = 192
	// A request takes a slot for so many joined calls, or bytes. Go has no priorities, so a renewal waits for the processor
	// behind all the callers that answers have woken, and all the requests that are being encoded.
	membersPerSlot = 16
	bytesPerSlot   = 128 << 10
	// idleConnectionsMax keeps a connection open for each slot of the three kinds, and 128 for other requests.
	idleConnectionsMax = slotsMax + 2*laneSlotsMax + 128
	// answerReserve is the time before its deadline at which a call leaves the line. In a lasting flood, each call
	// would otherwise be sent at its last moment, and end with an unknown outcome.
	answerReserve = 2 * time.Second
)

// newWork has the slots of a client. A take is an acquire or a receive that does not wait.
type newWork struct{ sends, writes, takes slots }

// slotsFor returns the slots that a request needs, or nil, and the name of its lane.
func (w *newWork) slotsFor(request wire.Request, body *wire.Body) (_ *slots, lane string) {
	switch request.Route() {
	case "queue/send", "queue/send-batch", "topic/publish", "topic/publish-batch":
		members := membersOf(request, body)
		return &w.sends, cmp.Or(members.Queue, members.Topic)
	case "cache/put", "cache/put-batch", "cache/put-ephemeral", "cache/delete", "cache/delete-batch", "cache/add",
		"cache/expire", "cache/persist":
		return &w.writes, ""
	case "lock/acquire", "queue/receive":
		// With keep_ms and no wait, an acquire gives up the position of one that has waited.
		if members := membersOf(request, body); members.WaitMs == 0 && members.KeepMs == 0 {
			return &w.takes, ""
		}
	}
	return nil, ""
}

// slotMembers are the members of a request that choose its slots.
type slotMembers struct {
	Queue, Topic string
	WaitMs       int64 `json:"wait_ms"`
	KeepMs       int64 `json:"keep_ms"`
}

func membersOf(request wire.Request, body *wire.Body) (members slotMembers) {
	switch r := request.(type) {
	case wire.QueueSend:
		members.Queue = r.Queue
	case wire.QueueSendBatch:
		members.Queue = r.Queue
	case wire.TopicPublishBatch:
		members.Topic = r.Topic
	case wire.LockAcquire:
		members.WaitMs, members.KeepMs = r.WaitMs, r.KeepMs
	case wire.QueueReceive:
		members.WaitMs = r.WaitMs
	default:
		// The node refuses a request that does not fit.
		_ = json.Unmarshal(body.Inline(), &members)
	}
	return members
}

// slots are handed out in order within a lane, and the lanes take turns.
type slots struct {
	mutex sync.Mutex
	held  int
	// lanes has those that hold a slot or wait for one.
	lanes map[string]*lane
	// turns has each *lane that has a line and is below laneSlotsMax. It is empty unless all slots are held.
	turns list.List
}

type lane struct {
	name string
	held int
	// line has a *claim for each call that waits.
	line list.List
	// turn is the lane's element of slots.turns, or nil.
	turn *list.Element
}

// A claim is a call that waits for slots.
type claim struct {
	// wanted is asked only when the call has its turn, because a batch grows while it waits.
	wanted func() int
	// granted receives the number of slots that the call has got.
	granted chan int
}

// tryTake takes some slots if one is free.
func (s *slots) tryTake(name string, count int) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	l := s.laneOf(name)
	isFree := s.held < slotsMax && l.held < laneSlotsMax
	if isFree {
		s.held += count
		l.held += count
	}
	s.update(l)
	return isFree
}

// take waits for slots, and returns their number, or 0 if the context ends first. A repeated call has waited once, and
// goes first.
func (s *slots) take(ctx context.Context, name string, wanted func() int, isRepeated bool) (count int) {
	granted := make(chan int, 1)
	s.mutex.Lock()
	l := s.laneOf(name)
	position := l.line.PushBack(&claim{wanted, granted})
	if isRepeated {
		l.line.MoveToFront(position)
	}
	s.update(l)
	s.grant()
	s.mutex.Unlock()

	select {
	case count = <-granted:
		if ctx.Err() == nil {
			return count
		}
	case <-ctx.Done():
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	select {
	case count = <-granted:
	default:
		// This does nothing if the claim has left the line.
		l.line.Remove(position)
	}
	s.free(l, count)
	return 0
}

func (s *slots) release(name string, count int) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.free(s.lanes[name], count)
}

// free passes slots on. It needs the mutex, as do the three methods after it.
func (s *slots) free(l *lane, count int) {
	s.held -= count
	l.held -= count
	s.update(l)
	s.grant()
}

// grant gives free slots to the lane whose turn it is, which then goes to the back.
func (s *slots) grant() {
	for s.held < slotsMax && s.turns.Len() > 0 {
		s.turns.MoveToBack(s.turns.Front())
		l := s.turns.Back().Value.(*lane)
		first := l.line.Remove(l.line.Front()).(*claim)
		count := first.wanted()
		s.held += count
		l.held += count
		first.granted <- count
		s.update(l)
	}
}

// update brings turns and lanes up to date after a change to a lane.
func (s *slots) update(l *lane) {
	wantsTurn := l.line.Len() > 0 && l.held < laneSlotsMax
	if wantsTurn && l.turn == nil {
		l.turn = s.turns.PushBack(l)
	} else if !wantsTurn && l.turn != nil {
		s.turns.Remove(l.turn)
		l.turn = nil
	}
	if l.held == 0 && l.line.Len() == 0 {
		delete(s.lanes, l.name)
	}
}

func (s *slots) laneOf(name string) *lane {
	if s.lanes == nil {
		s.lanes = map[string]*lane{}
	}
	if s.lanes[name] == nil {
		s.lanes[name] = &lane{name: name}
	}
	return s.lanes[name]
}

// slotsForSize returns the number of slots for a request with so many joined calls and bytes.
func slotsForSize(members, bytes int) int {
	return 1 + max((members-1)/membersPerSlot, (bytes-1)/bytesPerSlot)
}

// slotsWanted is for the first try.
func (f *flight) slotsWanted() int {
	if f.batchSlots != nil {
		return int(f.batchSlots.Load())
	}
	return slotsForSize(1, f.outgoing.body.RawBytes())
}

// tryTakeFirstSlot returns false if the call would have to wait.
func (f *flight) tryTakeFirstSlot() bool {
	f.slotsPerTry = f.slotsWanted()
	isTaken := f.slots.tryTake(f.lane, f.slotsPerTry)
	if isTaken {
		f.slotsHeld += f.slotsPerTry
	}
	return isTaken
}

// takeFirstSlot returns an error if the time of the call runs out before it can be sent.
func (f *flight) takeFirstSlot(ctx context.Context) *Error {
	if f.slots == nil || f.slotsHeld > 0 || ctx.Err() != nil || f.tryTakeFirstSlot() {
		return nil
	}
	inTime := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		inTime, cancel = context.WithDeadline(ctx, deadline.Add(-shareOfDeadline(ctx, answerReserve)))
		defer cancel()
	}
	count := f.slots.take(inTime, f.lane, f.slotsWanted, false)
	if count == 0 {
		return waitedTooLong(contextError(inTime))
	}
	f.slotsPerTry, f.slotsHeld = count, count
	return nil
}

func waitedTooLong(cause error) *Error {
	detail := cause.Error() + " while the request waited in the client behind others of its kind"
	return &Error{Code: ErrTooManyInFlight, Detail: detail, Outcome: NotDone, causes: []error{cause}}
}

// takeAnotherSlot is for a later try. One that would overlap another does not wait, because that one may be answered.
func (f *flight) takeAnotherSlot(ctx context.Context) bool {
	if f.slots == nil {
		return true
	}
	if f.slotsPerTry == 0 {
		// The first try was that of a batch.
		f.slotsPerTry = f.slotsWanted()
	}
	wanted := func() int { return f.slotsPerTry }
	isTaken := f.slots.tryTake(f.lane, f.slotsPerTry) || (f.underWay == 0 && f.slots.take(ctx, f.lane, wanted, true) > 0)
	if isTaken {
		f.slotsHeld += f.slotsPerTry
	}
	return isTaken
}

// releaseSlots keeps only the slots of so many tries.
func (f *flight) releaseSlots(tries int) {
	if spare := f.slotsHeld - tries*f.slotsPerTry; spare > 0 {
		f.slotsHeld -= spare
		f.slots.release(f.lane, spare)
	}
}
