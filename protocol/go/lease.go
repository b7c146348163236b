package trine

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// tick is the longest time between two looks at the clock. Go's timers stand still while the machine sleeps.
const tick = 100 * time.Millisecond

// renewalTimeMax bounds the time between renewals, by which a holder also learns of a cancel or a forced release.
const renewalTimeMax = 2 * time.Second

// leaseMin is a lease that no renewal can keep. It finds a number that was meant as seconds.
const leaseMin = 100 * time.Millisecond

// An instant is a reading of two clocks. The monotonic one stops while the machine sleeps, and the wall clock may be
// set back. The one that has gone further counts, so a lease may seem shorter than it is, and not longer.
type instant struct{ monotonic, wall time.Time }

func now() instant {
	t := time.Now()
	return instant{t, t.Round(0)}
}

func (i instant) age() time.Duration {
	t := time.Now()
	return max(t.Sub(i.monotonic), t.Sub(i.wall))
}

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
}

// hold keeps a lease that was granted after since, until the parent ends. If a wait has used up much of the lease,
// hold renews it first. The lease may be lost by the time that hold returns.
func (c *Client) hold(parent context.Context, since instant, length time.Duration, route string, request fields) *lease {
	// A silent node must leave time to ask the others.
	l := &lease{client: c, length: length, renewal: call{route: route, request: request, patient: true, patience: length / 12}}
	l.ctx, l.end = context.WithCancelCause(parent)
	l.since.Store(&since)
	if since.age() >= length/3 {
		ctx, cancel := context.WithTimeout(l.ctx, length)
		l.renew(ctx)
		cancel()
	}
	l.look()
	return l
}

// left keeps a tenth of the lease back: clocks differ in speed, timers are late, and the holder needs time to stop.
func (l *lease) left() time.Duration { return l.length - l.length/10 - l.since.Load().age() }

// check ends the lease if its time is over, and returns the cause of any end.
func (l *lease) check() error {
	if l.ctx.Err() == nil && l.left() <= 0 {
		l.end(fmt.Errorf("%w: no renewal was confirmed within %v", ErrLost, l.length))
	}
	return context.Cause(l.ctx)
}

func (l *lease) look() {
	if l.check() != nil {
		return
	}
	if l.since.Load().age() >= min(l.length/3, renewalTimeMax) && l.isRenewing.CompareAndSwap(false, true) {
		go func() {
			l.renew(l.ctx)
			l.isRenewing.Store(false)
		}()
	}
	time.AfterFunc(min(tick, l.length/10, l.left()), l.look)
}

func (l *lease) renew(ctx context.Context) {
	asked, renewal := now(), l.renewal
	renewal.asked = &asked
	if err := l.client.do(ctx, renewal, nil); err != nil {
		l.end(fmt.Errorf("%w: %w", ErrLost, err))
		return
	}
	l.since.Store(&asked)
}

// A leased context descends from that of a lease, and reads the clock when it is asked. So a process that wakes from
// a pause learns of a loss at its first check, and not only when a timer has run.
type leased struct {
	context.Context
	lease *lease
}

func (c leased) Done() <-chan struct{} {
	_ = c.lease.check()
	return c.Context.Done()
}

func (c leased) Err() error {
	_ = c.lease.check()
	return c.Context.Err()
}

// A Guard makes a send or a cache write depend on a [Lock] or a [Job]. The cluster refuses the write once that is
// lost, however late the write arrives. The names of both need a common {tag}.
type Guard interface{ condition() fields }

func (f fields) under(guard Guard) fields {
	if guard == nil {
		return f
	}
	return f.with(guard.condition())
}
