package trine

// This file bounds the new work that a client has in flight. A busy node lets such a request wait for seconds, and each
// takes its memory meanwhile, and a connection if there is no stream. Without a bound, a flood would use up what a node
// allows one address, and the client's renewals would get nothing.
//
// Each try of new work holds a slot, be it a single call or a batch, and a call holds none while it pauses. Sends, cache
// writes and takes have separate slots. All other requests need none.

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
	// line has a channel for each call that waits, which is closed when the call gets its slot.
	line list.List
	// turn is the lane's element of slots.turns, or nil.
	turn *list.Element
}

// tryTake takes a slot if one is free.
func (s *slots) tryTake(name string) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	l := s.laneOf(name)
	isFree := s.held < slotsMax && l.held < laneSlotsMax
	if isFree {
		s.held++
		l.held++
	}
	s.update(l)
	return isFree
}

// take waits for a slot, and returns false if the context ends first. A repeated call has waited once, and goes first.
func (s *slots) take(ctx context.Context, name string, isRepeated bool) bool {
	granted := make(chan struct{})
	s.mutex.Lock()
	l := s.laneOf(name)
	position := l.line.PushBack(granted)
	if isRepeated {
		l.line.MoveToFront(position)
	}
	s.update(l)
	s.grant()
	s.mutex.Unlock()

	select {
	case <-granted:
		if ctx.Err() == nil {
			return true
		}
	case <-ctx.Done():
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	select {
	case <-granted:
		s.free(l)
	default:
		l.line.Remove(position)
		s.update(l)
	}
	return false
}

func (s *slots) release(name string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.free(s.lanes[name])
}

// free passes a slot on. It needs the mutex, as do the three methods after it.
func (s *slots) free(l *lane) {
	s.held--
	l.held--
	s.update(l)
	s.grant()
}

// grant gives a free slot to the lane whose turn it is, which then goes to the back.
func (s *slots) grant() {
	if s.held == slotsMax || s.turns.Len() == 0 {
		return
	}
	s.turns.MoveToBack(s.turns.Front())
	l := s.turns.Back().Value.(*lane)
	s.held++
	l.held++
	close(l.line.Remove(l.line.Front()).(chan struct{}))
	s.update(l)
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

// takeFirstSlot returns an error if the time of the call runs out before it can be sent.
func (f *flight) takeFirstSlot(ctx context.Context) *Error {
	if f.slots == nil || f.slotsHeld > 0 || ctx.Err() != nil {
		return nil
	}
	if !f.slots.tryTake(f.lane) {
		inTime := ctx
		if deadline, ok := ctx.Deadline(); ok {
			var cancel context.CancelFunc
			inTime, cancel = context.WithDeadline(ctx, deadline.Add(-shareOfDeadline(ctx, answerReserve)))
			defer cancel()
		}
		if !f.slots.take(inTime, f.lane, false) {
			return waitedTooLong(contextError(inTime))
		}
	}
	f.slotsHeld++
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
	isTaken := f.slots.tryTake(f.lane) || (f.underWay == 0 && f.slots.take(ctx, f.lane, true))
	if isTaken {
		f.slotsHeld++
	}
	return isTaken
}

// releaseSlots keeps only so many slots.
func (f *flight) releaseSlots(kept int) {
	for ; f.slotsHeld > kept; f.slotsHeld-- {
		f.slots.release(f.lane)
	}
}
