package trine

// This file renews the lease of a lock or a delivery, and ends its context before the cluster can give it to somebody
// else. The client counts a lease from before it has sent the request, and the cluster from when it executes that
// request, so the client always gives up first.

import (
	"context"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

// clockPollTime is the longest time between two readings of the clock. Go's timers stand still while the machine sleeps.
const clockPollTime = 100 * time.Millisecond

// renewalTimeMax bounds the time between renewals, by which a holder also learns of a cancel or a forced release.
const renewalTimeMax = 2 * time.Second

// leaseMin is the shortest lease that renewals can keep. It also catches `Lease: 10`, which is 10 nanoseconds.
const leaseMin = 100 * time.Millisecond

// A lease is the time for which a lock or a delivery is certain. It renews itself until its context ends.
type lease struct {
	ctx    context.Context
	end    context.CancelCauseFunc
	client *Client
	length time.Duration
	// renewal starts the lease again.
	renewal call
	// since is a time before the cluster last started the lease.
	since      atomic.Pointer[instant]
	isRenewing atomic.Bool
	// wasLate is set once a renewal has failed for longer than a failover takes.
	wasLate atomic.Bool
	// isUnserved is set while a renewal has been waiting for awayTime. A process that is frozen does not set it.
	isUnserved atomic.Bool
}

// An unrenewedError is the loss of a lease whose time has run out.
type unrenewedError struct{ lease *lease }

func (e unrenewedError) Error() string {
	return fmt.Sprintf("%v: no renewal was confirmed within %v", ErrLost, e.lease.length)
}

func (e unrenewedError) Unwrap() error { return ErrLost }

// keepLease renews a lease that was granted after since, until the parent ends. If a wait has used up much of the
// lease, the first renewal comes before the return. The lease may be lost by then.
func (c *Client) keepLease(parent context.Context, since instant, length time.Duration, request wire.Request) *lease {
	renewal := call{
		request:      request,
		retryForever: true,
		// A silent node must leave time to ask the others.
		overlapAfter: length / 12,
	}
	l := &lease{client: c, length: length, renewal: renewal}
	l.ctx, l.end = context.WithCancelCause(parent)
	l.since.Store(&since)
	if c.clock.age(since) >= length/3 {
		ctx, cancel := context.WithTimeout(l.ctx, length)
		l.renew(ctx)
		cancel()
	}
	l.poll()
	return l
}

func (l *lease) age() time.Duration { return l.client.clock.age(*l.since.Load()) }

// left returns the time for which the lease is still certain.
func (l *lease) left() time.Duration {
	// Clocks differ in speed, timers are late, and the holder needs time to stop.
	margin := l.length / 10
	return l.length - margin - l.age()
}

// check ends the lease if its time is over, and returns the cause of any end.
func (l *lease) check() error {
	if l.ctx.Err() == nil && l.left() <= 0 {
		l.end(unrenewedError{l})
	}
	return context.Cause(l.ctx)
}

// poll starts a renewal if one is due, and schedules itself again until the lease ends.
func (l *lease) poll() {
	if l.check() != nil {
		return
	}
	interval := min(l.length/3, renewalTimeMax)
	l.isUnserved.Store(l.isRenewing.Load() && l.age() >= interval+awayTime)
	if l.age() >= interval {
		l.startRenewal()
	}
	l.client.clock.afterFunc(min(clockPollTime, l.length/10, l.left()), l.poll)
}

// startRenewal renews in the background, unless a renewal is in flight.
func (l *lease) startRenewal() {
	if !l.isRenewing.CompareAndSwap(false, true) {
		return
	}
	go func() {
		l.renew(l.ctx)
		l.isRenewing.Store(false)
	}()
}

func (l *lease) renew(ctx context.Context) {
	// The call moves asked up to the start of the try that succeeds.
	asked := l.client.clock.now()
	renewal := l.renewal
	renewal.asked = &asked
	began := l.client.clock.read()
	renewal.onRetry = func(Outcome) {
		if l.client.clock.since(began) >= failoverTime {
			l.wasLate.Store(true)
		}
	}
	if err := l.client.do(ctx, renewal, nil); err != nil {
		l.end(fmt.Errorf("%w: %w", ErrLost, err))
		return
	}
	l.since.Store(&asked)
}

// A leaseContext descends from the context of a lease, and reads the clock when it is asked. So a process that wakes from
// a pause learns of a loss at its first check, and not only when a timer has run.
type leaseContext struct {
	context.Context
	lease *lease
}

func (c leaseContext) Done() <-chan struct{} {
	_ = c.lease.check()
	return c.Context.Done()
}

func (c leaseContext) Err() error {
	_ = c.lease.check()
	return c.Context.Err()
}

// A heldContext is like a leaseContext, but descends from the context of a caller. A context has only one parent, and
// only that one can pass on its deadline and end it with [context.DeadlineExceeded].
type heldContext struct {
	context.Context
	caller context.Context
	lease  *lease
	cancel context.CancelCauseFunc
}

func (c heldContext) checkLeases() {
	// The caller's context may be that of a job or another lock, which then reads its clock too.
	if c.caller.Err() != nil {
		return
	}
	if cause := c.lease.check(); cause != nil {
		c.cancel(cause)
	}
}

func (c heldContext) Done() <-chan struct{} {
	c.checkLeases()
	return c.Context.Done()
}

func (c heldContext) Err() error {
	c.checkLeases()
	return c.Context.Err()
}

// A Guard makes a send or a cache write depend on a [Lock] or a [Job]. The cluster refuses the write once that is
// lost, however late the write arrives. The names of both need a common {tag}.
type Guard interface {
	// condition returns one of the two fields that guard a request.
	condition() (ifToken *wire.LockToken, ifDelivery *wire.QueueReceipt)
}

// conditionOf returns the fields for an optional guard. A nil pointer, as from a call of Lock that has failed, is refused.
func conditionOf(guard Guard) (*wire.LockToken, *wire.QueueReceipt, error) {
	if guard == nil {
		return nil, nil, nil
	}
	if value := reflect.ValueOf(guard); value.Kind() == reflect.Pointer && value.IsNil() {
		return nil, nil, invalid("If is a nil %T: give a lock or a job, or leave If out to do without it", guard)
	}
	ifToken, ifDelivery := guard.condition()
	return ifToken, ifDelivery, nil
}
