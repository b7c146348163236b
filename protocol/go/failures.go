package trine

// This file says what follows when a try of a call has failed: the end of the call, or a pause and another try, perhaps
// at another node.
//
// If any try may have been executed, the error of the call says that its outcome is unknown.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// judge returns the error with which a failure ends the call, or else a channel that tells when the next try is due.
func (f *flight) judge(ctx context.Context, failure *Error, asked instant) (<-chan time.Time, error) {
	f.lastErr = failure
	if failure.isOfNode() && failure.Code != "DeadlineExceeded" {
		f.hasMetOutage = true
	}
	isUnsafeToRepeat := f.mayBeDone && f.once
	isDraining := f.endsAtDraining && failure.Code == "QueueDraining"
	if failure.isFinal() || isUnsafeToRepeat || isDraining || f.endsAtFailure {
		if f.endsAtFailure && failure.isOfNode() {
			f.leaveConnection()
		}
		// An earlier try may have been executed although its answer is missing, and may even be why this one is refused.
		othersMayBeDone := f.mayBeDone || f.underWay > 0
		if othersMayBeDone && !f.retryForever {
			failure.Outcome = Unknown
		}
		f.noteOutage(failure)
		return nil, failure
	}
	if f.onRetry != nil {
		f.onRetry(failure.Outcome)
	}
	f.countFailure(asked)
	if f.isPauseTooLong(ctx) {
		if f.mayBeDone {
			failure.Outcome = Unknown
		}
		return nil, failure
	}
	defer f.warn()
	return f.client.clock.after(f.pause()), nil
}

// readReply decodes a reply into the answer, and moves the client to the next node if that may do better.
func (f *flight) readReply(r reply, answer any) *Error {
	c := f.client
	failure := r.read(f.request.Route(), answer)
	f.underWay--
	// The next call in line must not start before the client has moved away from a node that has failed.
	defer f.releaseSlots(f.underWay)
	if failure == nil {
		f.noteSuccess(r)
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

func (f *flight) countFailure(asked instant) {
	// A node that shuts down or loses the lead has served a long poll until then. That wait does not count as an outage.
	wasHandedOver := f.lastErr.Code == "ShuttingDown" || f.lastErr.Code == "NotLeader"
	if f.failures == 0 {
		f.failingSince = f.client.clock.read()
	} else if wasHandedOver {
		served := min(f.client.clock.age(asked), f.wait, f.client.clock.since(f.failingSince))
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
