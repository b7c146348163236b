package trine

// This file decides when and where a request is sent. A call consists of tries, each of which is one request to one node
// (try.go). The next try starts when one has failed (failures.go), or, if the route allows two at a time, when one is
// slow. The first success or refusal ends the call. A try of new work needs a slot first (slots.go).
//
// Most calls are answered at once by the current node, on a stream that is open. They run on the caller's goroutine,
// without a context of their own. Only a call that fails or takes longer gets a context, and a goroutine for each try.

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// answerTime is a node's deadline of 5 s, and a little more.
	answerTime = 7 * time.Second
	// longPoll is the wait of one request for a result, a change or a fill. Behind a balancer, only its end shows that
	// the request has gone to a frozen node.
	longPoll = 5 * time.Second
	// A try without an answer is joined by another after a time between these two. The first goes on, since the whole
	// cluster may be slow.
	overlapTimeMin = 100 * time.Millisecond
	overlapTimeMax = 2 * time.Second
	// overlapsMax bounds the tries at a time of one call.
	overlapsMax = 8
	// roundMin is the least number of tries without a pause, because one address may stand for three nodes.
	roundMin = 3
	// For failoverTime, pauses end within failoverPause, and nothing is logged. After that it is an outage.
	failoverTime  = 4 * time.Second
	failoverPause = 100 * time.Millisecond
	// A cluster that has not served a call within awayTime counts as away, and not merely as slow.
	awayTime = 2 * time.Second
	// requestBytesMax is a node's limit. The node hangs up on a larger request, which looks like an outage without end.
	requestBytesMax = 3<<20 + 64<<10
)

// A call is a request with the rules for repeating it.
type call struct {
	request wire.Request
	// wait is how long the node may hold the request back.
	wait time.Duration
	// once forbids a repetition after a try that may have been executed.
	once bool
	// retryForever goes on trying until the context ends, and not only for Config.Timeout.
	retryForever bool
	// timeout replaces Config.Timeout.
	timeout time.Duration
	// endsAtDraining returns the error of a queue that is draining, in place of trying again.
	endsAtDraining bool
	// overlapAfter shortens overlapTimeMax.
	overlapAfter time.Duration
	// onRetry learns the outcome of each try that is repeated.
	onRetry func(Outcome)
	// asked receives the time just before the successful try was sent. A lease counts from there.
	asked *instant
	// earlier is set if the call has been under way before.
	earlier *earlierTry

	// These are for a batch of join.go. endsAtFailure forbids a try after any failure. onStart runs when the call has
	// its first slot. lateBody replaces the request's body, and runs once, just before that is first sent.
	endsAtFailure bool
	onStart       func()
	lateBody      func() wire.Body
	// batchSlots is the number of slots that the batch needs at its present size.
	batchSlots *atomic.Int64
}

// An earlierTry is what has become of a call in a batch, or in the client-side cache.
type earlierTry struct {
	// began is a real time, from which the call's time limit counts.
	began time.Time
	// failure is nil unless one concerns this call.
	failure   *Error
	mayBeDone bool
}

// noteUnknown returns a flag that tells whether another try than the answered one may have been executed.
func (c *call) noteUnknown() *bool {
	mayBeDone := false
	c.onRetry = func(outcome Outcome) {
		if outcome == Unknown {
			mayBeDone = true
		}
	}
	return &mayBeDone
}

// A flight is a call under way. The goroutines of its tries use only the fields up to lastStream, and those of call.
type flight struct {
	call
	client     *Client
	outgoing   outgoing
	streamLane streamLane
	replies    chan reply
	// lastStream is that of the latest try that had one.
	lastStream atomic.Pointer[stream]

	// deadline is a real time, and zero for a call that retries for ever.
	deadline time.Time
	// slots is nil unless the request is new work.
	slots       *slots
	lane        string
	slotsPerTry int
	slotsHeld   int

	// next is where the next try starts its search for a node.
	next *node
	// tries counts the tries that have started, and underWay those whose reply has not been read.
	tries    int
	underWay int
	// failures counts the tries that have failed, and tlsFaults the latest ones in a row that have failed in TLS.
	failures     int
	tlsFaults    int
	failingSince time.Time
	lastErr      *Error
	// mayBeDone is set once a try has ended with an unknown outcome.
	mayBeDone bool
	// hasMetOutage is set once a try has found a node or a leader away.
	hasMetOutage bool
	began        time.Time
}

// do asks one node after the other, until one answers or refuses, or the time is over.
func (c *Client) do(ctx context.Context, call call, answer any) error {
	body, err := encodeRequest(call.request)
	if err != nil {
		return err
	}
	// Inside JSON, payloads take up to a third more.
	if body.RawBytes() > requestBytesMax/2 {
		if size := len(body.Inline()); size > requestBytesMax {
			return tooLarge("the request has %d bytes, and the limit is %d", size, requestBytesMax)
		}
	}
	f := &flight{call: call, client: c, outgoing: outgoing{route: call.request.Route(), body: body}}
	_, f.outgoing.asksForRaw = answer.(answerWithPayloads)
	// The node adds these headers of the request to its messages.
	for name, value := range c.traceOf(ctx, roomForTrace(call.request)) {
		f.outgoing.trace = append(f.outgoing.trace, [2]string{name, value})
	}
	f.slots, f.lane = c.newWork.slotsFor(call.request, &f.outgoing.body)
	f.streamLane = f.chooseLane()
	if f.lateBody != nil {
		var once sync.Once
		f.outgoing.complete = func() bool {
			once.Do(func() { f.outgoing.body = f.lateBody() })
			return ctx.Err() == nil
		}
	}

	// This runs last, when the tries that are still under way have been cancelled.
	defer f.releaseSlots(0)
	now := c.clock.now()
	f.setTimes(now)
	sent := f.sendAtOnce(ctx, now)
	if sent != nil && f.isServedAtOnce(ctx, sent, answer) {
		return nil
	}
	return f.run(ctx, sent, answer)
}

func (f *flight) setTimes(now instant) {
	var spent time.Duration
	if f.earlier != nil {
		spent = time.Since(f.earlier.began)
	}
	f.began = now.monotonic.Add(-spent)
	if !f.retryForever {
		f.deadline = time.Now().Add(f.wait + cmp.Or(f.timeout, f.client.config.Timeout) - spent)
	}
}

func (f *flight) mayOverlap() bool { return routes[f.outgoing.route].mayOverlap && !f.once }

// sendAtOnce sends the first try if nothing has to be waited for: a slot, a search, a stream, or room on that.
func (f *flight) sendAtOnce(ctx context.Context, now instant) *streamCall {
	c := f.client
	n := c.current.Load()
	hasFailed := f.earlier != nil && (f.earlier.failure != nil || f.earlier.mayBeDone)
	hasLittleTime := !f.deadline.IsZero() && time.Until(f.deadline) < overlapTimeMin
	isNodeFit := !c.isUnsure.Load() && (f.mayOverlap() || len(c.nodes) == 1 || c.isFresh(n))
	if hasFailed || hasLittleTime || !isNodeFit || ctx.Err() != nil {
		return nil
	}
	if f.slots != nil && !f.tryTakeFirstSlot() {
		return nil
	}
	f.noteStart()
	call := f.enterLane(n, now)
	if call == nil {
		return nil
	}
	if call.stream.isOpened() && call.trySend(&f.outgoing, now, false) {
		return call
	}
	call.leave()
	return nil
}

func (f *flight) noteStart() {
	if f.onStart != nil {
		f.onStart()
	}
}

// spareTimers has stopped timers.
var spareTimers = sync.Pool{New: func() any { return time.NewTimer(time.Hour) }}

// isServedAtOnce waits for a success, until the earliest time at which anything else could be due.
func (f *flight) isServedAtOnce(ctx context.Context, sent *streamCall, answer any) bool {
	timer := spareTimers.Get().(*time.Timer)
	timer.Reset(overlapTimeMin)
	defer spareTimers.Put(timer)
	defer timer.Stop()
	select {
	case r := <-sent.replies:
		if r.status == http.StatusOK && r.decodeAnswer(f.outgoing.route, answer) {
			f.noteSuccess(r)
			return true
		}
		// Put the reply back for f.run to judge.
		sent.replies <- r
	case <-timer.C:
	case <-ctx.Done():
	}
	return false
}

// run makes tries until the call ends. sent is the first one, if that is under way.
func (f *flight) run(caller context.Context, sent *streamCall, answer any) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	if !f.deadline.IsZero() {
		ctx, cancel = context.WithDeadline(ctx, f.deadline)
		defer cancel()
	}
	f.replies = make(chan reply, overlapsMax)
	nextTry, err := f.start(ctx, sent)
	for err == nil && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-nextTry:
			nextTry = f.startTry(ctx)
		case r := <-f.replies:
			if ctx.Err() != nil {
				// The end of the context may have cut this try short. Put the reply back for f.expire to judge.
				f.replies <- r
				continue
			}
			failure := f.readReply(r, answer)
			if failure == nil {
				return nil
			}
			nextTry, err = f.judge(ctx, failure, r.asked)
		}
	}
	if err != nil {
		return err
	}
	return f.expire(caller, ctx, answer)
}

// start begins the first try, or takes over one that has been made. Its results are those of judge.
func (f *flight) start(ctx context.Context, sent *streamCall) (<-chan time.Time, error) {
	f.next = f.client.current.Load()
	if sent != nil {
		n := sent.stream.node
		f.next, f.tries, f.underWay = n.next, 1, 1
		hasReply := len(sent.replies) > 0
		go func() { f.replies <- f.try(ctx, n, sent) }()
		if hasReply {
			return nil, nil
		}
		return f.overlapTimer(ctx, overlapTimeMin), nil
	}
	if earlier := f.earlier; earlier != nil {
		f.mayBeDone = earlier.mayBeDone
		if failure := earlier.failure; failure != nil {
			f.tries, f.lastErr = 1, failure
			f.mayBeDone = f.mayBeDone || failure.Outcome == Unknown
			if ctx.Err() != nil {
				return nil, nil
			}
			return f.judge(ctx, failure, instant{})
		}
		if f.mayBeDone && f.once {
			return nil, unanswered(f.next, nil, true)
		}
	}
	if err := f.takeFirstSlot(ctx); err != nil {
		if f.mayBeDone {
			err.Outcome = Unknown
		}
		return nil, err
	}
	f.noteStart()
	if f.earlier == nil {
		f.began = f.client.clock.read()
	}
	return f.startTry(ctx), nil
}

// startTry begins a try. The channel tells when another is due even without a reply, and is nil if none is.
func (f *flight) startTry(ctx context.Context) <-chan time.Time {
	if ctx.Err() != nil || f.underWay == overlapsMax {
		return nil
	}
	c := f.client
	isRepeated := f.tries > 0
	if isRepeated && !f.takeAnotherSlot(ctx) {
		return c.clock.after(overlapTimeMin)
	}
	if f.underWay > 0 && f.onRetry != nil {
		// The try that this one overlaps may yet be executed.
		f.onRetry(Unknown)
	}
	if wantsOtherNode := isRepeated && (f.lastErr == nil || f.lastErr.isOfNode()); wantsOtherNode {
		f.leaveConnection()
	}
	// A probe costs a round trip, but a request to a frozen node costs seconds and leaves an unknown outcome.
	needsSearch := isRepeated || !f.mayOverlap() || c.isUnsure.Load()

	target := f.next
	f.next = target.next
	f.tries++
	f.underWay++
	go func() {
		if needsSearch {
			target = c.findRunning(ctx, target)
		}
		r := f.try(ctx, target, nil)
		if needsSearch && r.status == http.StatusOK {
			c.current.Store(target)
			c.isUnsure.Store(false)
		}
		f.replies <- r
	}()
	return f.overlapTimer(ctx, 0)
}

// overlapTimer tells when the latest try, which has this age, is joined by another. It is nil if the route forbids that.
func (f *flight) overlapTimer(ctx context.Context, age time.Duration) <-chan time.Time {
	if !f.mayOverlap() {
		return nil
	}
	overlapAfter := min(cmp.Or(f.overlapAfter, overlapTimeMax), overlapTimeMax)
	overlapAfter = max(shareOfDeadline(ctx, overlapAfter), overlapTimeMin)
	return f.client.clock.after(f.wait + overlapAfter - age)
}

// leaveConnection lets the next try reach another node behind a single address. A balancer chooses one only for a new
// connection.
func (f *flight) leaveConnection() {
	if len(f.client.nodes) > 1 {
		return
	}
	f.client.http.CloseIdleConnections()
	f.connections().CloseIdleConnections()
	if s := f.lastStream.Load(); s != nil {
		s.retire()
	}
}

func (f *flight) noteSuccess(r reply) {
	f.client.wasServed.Store(true)
	if f.asked != nil {
		*f.asked = r.asked
	}
}
