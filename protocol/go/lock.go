package trine

// This file acquires and releases locks, and runs functions under them. A long wait consists of many requests, between
// which the node keeps the position in line. lease.go renews a grant, and orphans.go frees the grants that a fault has
// left without a user.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

// lockWait is the wait of one request. A proxy would cut a longer one.
const lockWait = 25 * time.Second

// keepPositionTime is how long the node keeps a waiter's position in line for its next request.
const keepPositionTime = 3 * time.Second

// atLeastMax is a node's limit on the minimum hold time.
const atLeastMax = 24 * time.Hour

// LockOpts has the options of a lock. A nil pointer stands for the defaults.
type LockOpts struct {
	// Lease is how long the lock outlasts a holder that has died, by default 10 s. It has to cover a failover.
	Lease time.Duration
	// NoWait returns [ErrLockHeld] if the lock is not free.
	NoWait bool
	// AtLeast is the minimum hold time of an exclusive lock, up to a day: nobody gets the lock until so long after its
	// grant, even if the holder releases it or dies. See [Client.TryWithLock].
	AtLeast time.Duration
	// Shared makes a read lock.
	Shared bool
	// Permits makes a semaphore for so many holders.
	Permits int
	// Note is shown to those who look at the lock, such as the address of a leader.
	Note string
}

// A Lock is a grant, which is renewed until [Lock.Release].
type Lock struct {
	Name string
	// Token is greater than that of all earlier grants. Pass it to the resource that the lock protects.
	Token uint64

	holder   string
	lease    *lease
	once     sync.Once
	released error
}

// Lock waits in line for a lock. The context bounds only that wait.
func (c *Client) Lock(ctx context.Context, name string, opts *LockOpts) (*Lock, error) {
	o := orZero(opts)
	o.Lease = cmp.Or(o.Lease, 10*time.Second)
	if o.Lease < leaseMin {
		return nil, invalid("Lease is %v; give at least %v, or 0 for the default", o.Lease, leaseMin)
	}
	if o.AtLeast < 0 || o.AtLeast > atLeastMax {
		return nil, invalid("AtLeast is %v; give a time from 0 to %v", o.AtLeast, atLeastMax)
	}
	if o.AtLeast > 0 && (o.Shared || o.Permits != 0) {
		return nil, invalid("AtLeast needs an exclusive lock; leave out Shared and Permits")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.NoWait {
		ctx, cancel = context.WithTimeout(ctx, c.config.Timeout)
		defer cancel()
	}
	holder := newHolderName()
	hasTimedOut := false
	for {
		if err := c.releaseEarlier(ctx, name); err != nil {
			return nil, err
		}
		lock := &Lock{Name: name, holder: holder}
		asked := c.clock.now()
		err := c.acquire(ctx, lock, o, hasTimedOut)
		hasTimedOut = errors.Is(err, Code("LockTimeout"))
		if err == nil {
			renewal := wire.LockRenew{Lock: name, Client: holder, Token: lock.Token, LeaseMs: ms(o.Lease)}
			lock.lease = c.keepLease(context.WithoutCancel(ctx), asked, o.Lease, renewal)
			err = lock.lease.check()
			if err == nil {
				noteLock(ctx, lock)
				return lock.holdAtLeast(ctx, o.AtLeast)
			}
			// The lease is lost already, but the cluster may still have the grant.
			c.unreleased.add(lock)
		}
		// Check the context too: under a lost job or lock, the error includes its cause, which is also ErrLost.
		if o.NoWait || ctx.Err() != nil || !mayAskAgain(err) {
			return nil, err
		}
		if isHeld(err) {
			// An earlier try under this name is still in line, and nobody would read its grant.
			go c.sweep(ctx, lock)
		}
		// After a timeout, the node keeps the position in line for this name. Otherwise the wait starts over with a new name.
		if !hasTimedOut {
			holder = newHolderName()
		}
	}
}

// holdAtLeast sets the minimum hold time of a new grant, if there is one. If that fails, it releases the lock.
func (l *Lock) holdAtLeast(ctx context.Context, atLeast time.Duration) (*Lock, error) {
	if atLeast == 0 {
		return l, nil
	}
	request := wire.LockHoldAtLeast{Lock: l.Name, Client: l.holder, Token: l.Token, AtLeastMs: ms(atLeast)}
	if err := l.lease.client.do(ctx, call{request: request}, nil); err != nil {
		_ = l.Release(ctx)
		return nil, err
	}
	return l, nil
}

// newHolderName returns a name that no other holder has, so that holders in one process exclude each other too.
func newHolderName() string { return processName() + "-" + rand.Text() }

// mayAskAgain tells whether a wait for a lock goes on after this error.
func mayAskAgain(err error) bool {
	hasWaitEnded := errors.Is(err, Code("LockTimeout")) || errors.Is(err, Code("WaitCancelled"))
	return hasWaitEnded || errors.Is(err, ErrLost) || isHeld(err)
}

func (c *Client) acquireRequest(lock *Lock, o LockOpts) wire.LockAcquire {
	request := wire.LockAcquire{Lock: lock.Name, Client: lock.holder, LeaseMs: ms(o.Lease), Note: o.Note}
	if o.Shared {
		request.Mode = "shared"
	}
	if o.Permits != 0 {
		request.Permits = &wire.Permits{Count: 1, Of: o.Permits}
	}
	if !o.NoWait {
		request.KeepMs = ms(keepPositionTime)
		request.WaitMs = ms(lockWait)
		if len(c.nodes) == 1 {
			// The address may be a balancer, behind which only the end of the wait reveals a frozen node.
			request.WaitMs = ms(longPoll)
		}
	}
	return request
}

// acquire asks for the lock once, and sets its token. isInLine means that the holder has a reserved position.
func (c *Client) acquire(ctx context.Context, lock *Lock, o LockOpts, isInLine bool) error {
	request := c.acquireRequest(lock, o)
	acquire := call{request: request, wait: fromMs(request.WaitMs), retryForever: !o.NoWait}
	mayBeGranted := acquire.noteUnknown()
	// A request that is never sent leaves nothing to clean up, unlike a position that an earlier one has reserved.
	mayBeInLine := ctx.Err() == nil || isInLine
	// The pointer decodes the token straight into the lock.
	answer := struct{ Token *uint64 }{&lock.Token}
	err := c.do(ctx, acquire, &answer)
	if err != nil && ctx.Err() != nil {
		if mayBeInLine {
			c.giveUp(ctx, lock, request)
		}
		return err
	}

	// The lock may be held by an earlier try of this call, whose answer was lost.
	mayHoldIt := *mayBeGranted && isHeld(err)
	if !mayHoldIt || !c.findGrant(ctx, lock) {
		return err
	}
	// That grant is not safe to use. The node that could not deliver it may come back, find its client gone, and release
	// the lock while the caller works under it. So release it here, and ask again.
	c.unreleased.add(&Lock{Name: lock.Name, holder: lock.holder, Token: lock.Token})
	lock.Token = 0
	if err := c.releaseEarlier(ctx, lock.Name); err != nil {
		return err
	}
	return c.acquire(ctx, lock, o, false)
}

// findGrant sets the token of a grant whose answer was lost. Without the permission lock:look, that grant has
// to expire.
func (c *Client) findGrant(ctx context.Context, lock *Lock) bool {
	holders, _ := c.Holders(ctx, lock.Name)
	for _, holder := range holders {
		if holder.Client == lock.holder {
			lock.Token = holder.Token
		}
	}
	return lock.Token != 0
}

// isHeld includes Deadlock: each holder has a name of its own, so the only cycle is a wait for its own earlier try.
func isHeld(err error) bool { return errors.Is(err, ErrLockHeld) || errors.Is(err, Code("Deadlock")) }

// Context ends before the cluster can give the lock to somebody else, with [ErrLost] as its cause, or at the release.
//
// It ends about 2 seconds after a forced release. ctx.Err() and ctx.Done() read the clock, so a process that was frozen
// learns of the loss at its first check. A derived context follows within 0.1 seconds. The client also checks the wall
// clock, because Go's monotonic clock stops while the machine sleeps. As a result, setting the clock forward can cancel
// the context early.
func (l *Lock) Context() context.Context { return leaseContext{l.lease.ctx, l.lease} }

// Release frees the lock, also if the context has ended. It returns [ErrLost] if the lock was lost before. After any
// other error, the lock is free when its lease ends, or when this client next asks for it. A second call returns
// the same.
func (l *Lock) Release(ctx context.Context) error {
	l.once.Do(func() { l.released = l.release(ctx) })
	return l.released
}

func (l *Lock) release(ctx context.Context) error {
	lost := l.lease.check()
	l.lease.end(nil)
	client := l.lease.client
	// The lease ends by itself, so a cluster that does not answer must not hold up the caller for longer.
	limit := min(l.lease.length, client.config.Timeout)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	var answer struct {
		WasHeld bool `json:"was_held"`
	}
	release := call{request: l.releaseRequest(), overlapAfter: l.lease.renewal.overlapAfter}
	mayBeFreed := release.noteUnknown()
	err := client.do(ctx, release, &answer)
	if isUnanswered(err) {
		client.unreleased.add(l)
	}
	if lost != nil {
		return lost
	}
	wasFree := err == nil && !answer.WasHeld
	wasTaken := errors.Is(err, Code("LockHeldByOther")) || errors.Is(err, ErrStaleToken)
	if !wasFree && !wasTaken {
		return err
	}
	if *mayBeFreed {
		// The grant was gone, but an earlier try of this release explains that.
		return nil
	}
	return fmt.Errorf("%w: the grant of %q had ended before its release", ErrLost, l.Name)
}

func (l *Lock) releaseRequest() wire.LockRelease {
	return wire.LockRelease{Lock: l.Name, Client: l.holder, Token: l.Token}
}

func (l *Lock) condition() (*wire.LockToken, *wire.QueueReceipt) {
	return &wire.LockToken{Lock: l.Name, Token: l.Token}, nil
}

// WithLock runs a function under a lock, and releases the lock when the function has returned. The function's context
// derives from the given one, with its deadline and values, and also ends with [Lock.Context]. The error includes
// [ErrLost] if the lock was lost meanwhile.
func (c *Client) WithLock(ctx context.Context, name string, opts *LockOpts, fn func(context.Context, *Lock) error) error {
	lock, err := c.Lock(ctx, name, opts)
	if err != nil {
		return err
	}
	return lock.run(ctx, fn)
}

// TryWithLock is like [Client.WithLock], but skips the function if the lock is not free, and tells whether it has run.
// With [LockOpts.AtLeast], only one of the hosts that start the same cron job runs it.
func (c *Client) TryWithLock(ctx context.Context, name string, opts *LockOpts, fn func(context.Context, *Lock) error) (ran bool, err error) {
	o := orZero(opts)
	o.NoWait = true
	lock, err := c.Lock(ctx, name, &o)
	if isRefusal(err, ErrLockHeld) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, lock.run(ctx, fn)
}

func (l *Lock) run(ctx context.Context, fn func(context.Context, *Lock) error) (err error) {
	defer func() {
		// The work is done, so a release that fails only makes the next holder wait.
		if lost := l.Release(ctx); errors.Is(lost, ErrLost) {
			err = errors.Join(err, lost)
		}
	}()
	held, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stopWatchingLease := context.AfterFunc(l.lease.ctx, func() { cancel(context.Cause(l.lease.ctx)) })
	defer stopWatchingLease()
	return fn(heldContext{Context: held, caller: ctx, lease: l.lease, cancel: cancel}, l)
}

// Lead takes part in an election, and runs a function for each term as the leader, as [Client.WithLock] does. After a
// lost term, Lead stands for election again. It ends with the context, or when the function returns in its term.
func (c *Client) Lead(ctx context.Context, name string, opts *LockOpts, fn func(context.Context, *Lock) error) error {
	for {
		lock, err := c.Lock(ctx, name, opts)
		if err != nil {
			return err
		}
		err = lock.run(ctx, fn)
		wasTermLost := errors.Is(context.Cause(lock.lease.ctx), ErrLost)
		if !wasTermLost {
			return err
		}
	}
}

// A Holder has a grant of a lock.
type Holder struct {
	Client, Note string
	Token        uint64
}

// Holders returns up to 64 holders of a lock, which for an election is its leader, or none.
func (c *Client) Holders(ctx context.Context, name string) ([]Holder, error) {
	var answer struct{ Holders []Holder }
	err := c.do(ctx, call{request: wire.LockExplain{Lock: name}}, &answer)
	return answer.Holders, err
}

// processName tells an operator who holds a lock.
var processName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s-%d", truncate(host, 50), os.Getpid())
})

// orZero reads a pointer, for which nil stands for the zero value.
func orZero[T any](pointer *T) T {
	if pointer == nil {
		var zero T
		return zero
	}
	return *pointer
}
