package trine

// This file decides when and where a request is sent again. A call consists of tries, each of which is one HTTP request
// to one node (try.go). The next try starts when one has failed, or, if the route allows two at a time, when one is
// slow. The first success or refusal ends the call. A try of new work needs a slot first (slots.go).
//
// If any try may have been executed, the error of the call says that its outcome is unknown.

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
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

// A flight is a call under way. Each try has a goroutine, which reads only the fields that never change.
type flight struct {
	call
	client  *Client
	header  http.Header
	body    []byte
	replies chan reply

	// slots is nil unless the request is new work.
	slots     *slots
	lane      string
	slotsHeld int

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
	body, err := marshalRequest(call.request)
	if err != nil {
		return err
	}
	if len(body) > requestBytesMax {
		return tooLarge("the request has %d bytes, and the limit is %d", len(body), requestBytesMax)
	}
	f := &flight{
		call:    call,
		client:  c,
		header:  c.header(),
		body:    body,
		replies: make(chan reply, overlapsMax),
	}
	f.slots, f.lane = c.newWork.slotsFor(call.request, body)
	// The node adds these headers of the request to its messages.
	for name, value := range c.traceOf(ctx, roomForTrace(call.request)) {
		f.header.Set(name, value)
	}
	return f.run(ctx, answer)
}

func (f *flight) run(caller context.Context, answer any) error {
	// This runs last, when the tries that are still under way have been cancelled.
	defer f.releaseSlots(0)
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	if !f.retryForever {
		ctx, cancel = context.WithTimeout(ctx, f.wait+cmp.Or(f.timeout, f.client.config.Timeout))
		defer cancel()
	}
	if err := f.takeFirstSlot(ctx); err != nil {
		return err
	}
	f.next, f.began = f.client.current.Load(), f.client.clock.read()
	nextTry := f.startTry(ctx)
	for ctx.Err() == nil {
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
			f.lastErr = failure
			if failure.isOfNode() && failure.Code != "DeadlineExceeded" {
				f.hasMetOutage = true
			}
			isUnsafeToRepeat := f.mayBeDone && f.once
			isDraining := f.endsAtDraining && failure.Code == "QueueDraining"
			if failure.isFinal() || isUnsafeToRepeat || isDraining {
				// An earlier try may have been executed although its answer is missing, and may even be why this one
				// is refused.
				othersMayBeDone := f.mayBeDone || f.underWay > 0
				if othersMayBeDone && !f.retryForever {
					failure.Outcome = Unknown
				}
				f.noteOutage(failure)
				return failure
			}
			if f.onRetry != nil {
				f.onRetry(failure.Outcome)
			}
			f.countFailure(r)
			if f.isPauseTooLong(ctx) {
				if f.mayBeDone {
					failure.Outcome = Unknown
				}
				return failure
			}
			nextTry = f.client.clock.after(f.pause())
			f.warn()
		}
	}
	return f.expire(caller, ctx, answer)
}

// startTry begins a try. The channel tells when another is due even without a reply, and is nil if none is.
func (f *flight) startTry(ctx context.Context) <-chan time.Time {
	if ctx.Err() != nil || f.underWay == overlapsMax {
		return nil
	}
	c := f.client
	mayOverlap := routes[f.request.Route()].mayOverlap && !f.once
	isRepeated := f.tries > 0
	if isRepeated && !f.takeAnotherSlot(ctx) {
		return c.clock.after(overlapTimeMin)
	}
	if f.underWay > 0 && f.onRetry != nil {
		// The try that this one overlaps may yet be executed.
		f.onRetry(Unknown)
	}
	wantsOtherNode := isRepeated && (f.lastErr == nil || f.lastErr.isOfNode())
	if wantsOtherNode && len(c.nodes) == 1 {
		// A balancer of TCP chooses another node only for a new connection.
		c.http.CloseIdleConnections()
	}
	// A probe costs a round trip, but a request to a frozen node costs seconds and leaves an unknown outcome.
	needsSearch := isRepeated || !mayOverlap || c.isUnsure.Load()

	target := f.next
	f.next = target.next
	f.tries++
	f.underWay++
	go func() {
		if needsSearch {
			target = c.findRunning(ctx, target)
		}
		r := f.try(ctx, target)
		if needsSearch && r.status == http.StatusOK {
			c.current.Store(target)
			c.isUnsure.Store(false)
		}
		f.replies <- r
	}()

	if !mayOverlap {
		return nil
	}
	overlapAfter := min(cmp.Or(f.overlapAfter, overlapTimeMax), overlapTimeMax)
	overlapAfter = max(shareOfDeadline(ctx, overlapAfter), overlapTimeMin)
	return f.client.clock.after(f.wait + overlapAfter)
}

// readReply decodes a reply into the answer, and moves the client to the next node if that may do better.
func (f *flight) readReply(r reply, answer any) *Error {
	c := f.client
	failure := r.read(f.request.Route(), answer)
	f.underWay--
	// The next call in line must not start before the client has moved away from a node that has failed.
	defer f.releaseSlots(f.underWay)
	if failure == nil {
		c.wasServed.Store(true)
		if f.asked != nil {
			*f.asked = r.asked
		}
		return nil
	}

	// If TLS fails at every node, and has never worked, the settings are wrong, and the call ends. Once it has worked, a
	// fault is an outage: a balancer that restarts may show a placeholder certificate for a while.
	if failure.isTLSFault && !c.wasServed.Load() {
		f.tlsFaults++
		if f.tlsFaults >= len(c.nodes) {
			failure.Outcome = Refused
		}
	} else {
		f.tlsFaults = 0
	}
	if failure.Outcome == Unknown {
		f.mayBeDone = true
	}
	f.next = r.node.next

	// Many calls fail at a node at once. Only the first moves the client on: a later one would find that the client has
	// settled on a healthy node, and must not move it away from there.
	if failure.isFinal() {
		c.current.Store(r.node)
	} else if c.current.Load() == r.node {
		c.isUnsure.Store(true)
		// A caller that has lost interest says nothing against the node, unlike one whose deadline has passed.
		if !r.isCancelled {
			c.current.CompareAndSwap(r.node, r.node.next)
		}
	}
	return failure
}

func (f *flight) countFailure(r reply) {
	// A node that shuts down or loses the lead has served a long poll until then. That wait does not count as an outage.
	wasHandedOver := f.lastErr.Code == "ShuttingDown" || f.lastErr.Code == "NotLeader"
	if f.failures == 0 {
		f.failingSince = f.client.clock.read()
	} else if wasHandedOver {
		served := min(f.client.clock.age(r.asked), f.wait, f.client.clock.since(f.failingSince))
		f.failingSince = f.failingSince.Add(served)
	}
	f.failures++
}

// noteOutage marks the error of a call if a short deadline or a wrong setting does not explain it.
func (f *flight) noteOutage(failure *Error) {
	hasTriedLong := f.client.clock.since(f.began) >= f.wait+awayTime
	hasWrongSetting := failure.isNoSuchRoute || (failure.isTLSFault && !f.client.wasServed.Load())
	if failure.isOfNode() && !hasWrongSetting && (f.hasMetOutage || hasTriedLong) {
		failure.foundAway = f.client
	}
}

// isOutage tells whether the call has failed for longer than a failover explains.
func (f *flight) isOutage() bool { return f.client.clock.since(f.failingSince) >= failoverTime }

// pause returns the time from a failure until the next try.
func (f *flight) pause() time.Duration {
	if !f.lastErr.isOfNode() {
		// The cluster asks the client to slow down.
		return max(fromMs(f.lastErr.RetryAfterMs), retryPause(f.failures, time.Second))
	}
	// Another node may serve the request, so the call pauses only after a round of all nodes.
	round := max(len(f.client.nodes), roundMin)
	if f.failures%round != 0 {
		return 0
	}
	rounds := f.failures / round
	if f.isOutage() {
		return retryPause(rounds, time.Second)
	}
	return retryPause(rounds, failoverPause)
}

// isPauseTooLong tells whether the cluster has asked for a pause that outlasts the deadline, and no other try may still
// succeed. Waiting would then only delay the error. The callers of retryForever rely on the end of their context.
func (f *flight) isPauseTooLong(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline || f.retryForever || f.underWay > 0 || f.lastErr.isOfNode() {
		return false
	}
	return f.lastErr.RetryAfterMs > 0 && fromMs(f.lastErr.RetryAfterMs) >= time.Until(deadline)
}

// retryPause is an exponential back-off from 10 ms up to a limit, whose second half is random.
func retryPause(doublings int, limit time.Duration) time.Duration {
	pause := min(10*time.Millisecond<<min(doublings, 10), limit)
	return pause/2 + rand.N(pause/2)
}

// warn logs the failure of a call that may never return it, such as that of a worker with a wrong address.
func (f *flight) warn() {
	if !f.retryForever || !f.isOutage() {
		return
	}
	// All calls of a client share one warning for each failoverTime.
	if f.client.outageWarning.isDue(f.client.clock, failoverTime) {
		f.client.config.Logger.Warn("trine: no node serves a request, which is repeated", "route", f.request.Route(), "error", f.lastErr)
	}
}

// A throttle lets something happen once in a while.
type throttle struct{ last atomic.Pointer[instant] }

// isDue is true for one caller in each interval.
func (t *throttle) isDue(clock clock, interval time.Duration) bool {
	last := t.last.Load()
	if last != nil && clock.age(*last) < interval {
		return false
	}
	current := clock.now()
	return t.last.CompareAndSwap(last, &current)
}

// expire ends a call whose context has ended. Its tries end at once, and tell whether they were sent.
func (f *flight) expire(caller, ctx context.Context, answer any) error {
	// A node may have been holding the request if no try has failed, or if one that is cut short here was sent.
	wasWaiting := f.lastErr == nil
	for f.underWay > 0 {
		failure := f.readReply(<-f.replies, answer)
		if failure == nil {
			return nil
		}
		// An earlier failure says more than a try that was cut short.
		if f.lastErr == nil {
			f.lastErr = failure
		}
		if failure.Outcome == Unknown {
			wasWaiting = true
		}
	}
	// A wait that its caller ends is no failure of the cluster.
	if f.wait > 0 && wasWaiting && caller.Err() != nil {
		return contextError(caller)
	}

	failure := f.lastErr
	if failure == nil {
		failure = &Error{Code: ErrUnreachable, Detail: "no node was asked", Outcome: NotDone}
	}
	if f.mayBeDone {
		failure.Outcome = Unknown
	}
	f.noteOutage(failure)
	failure.causes = append(failure.causes, ctx.Err(), context.Cause(ctx))
	failure.Detail = fmt.Sprintf("%v; the last try: %s", context.Cause(ctx), failure.Detail)
	return failure
}
