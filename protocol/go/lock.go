package trine

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// lockWait is the wait of one request. A proxy would cut a longer one.
const lockWait = 25 * time.Second

// placeTime is how long its place in line waits for the next request.
const placeTime = 3 * time.Second

// LockOpts has the options of a lock. A nil pointer stands for the defaults.
type LockOpts struct {
	// Lease is how long the lock outlasts a holder that has died, by default 10 s. It has to cover a failover.
	Lease time.Duration
	// NoWait returns [ErrLockHeld] if the lock is not free.
	NoWait bool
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
	if o.Lease = cmp.Or(o.Lease, 10*time.Second); o.Lease < leaseMin {
		return nil, invalid("Lease is %v; give at least %v, or 0 for the default", o.Lease, leaseMin)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.NoWait {
		ctx, cancel = context.WithTimeout(ctx, c.config.Timeout)
		defer cancel()
	}
	for holder := ""; ; {
		if err := c.releaseEarlier(ctx, name); err != nil {
			return nil, err
		}
		lock := &Lock{Name: name, holder: cmp.Or(holder, processName()+"-"+rand.Text())}
		asked := now()
		err := c.acquire(ctx, lock, o)
		if holder = ""; errors.Is(err, Code("LockTimeout")) {
			// The place in line is reserved for that name.
			holder = lock.holder
		} else if err == nil {
			renewal := lock.grant().with(fields{"lease_ms": ms(o.Lease)})
			lock.lease = c.hold(context.WithoutCancel(ctx), asked, o.Lease, "lock/renew", renewal)
			if err = lock.lease.check(); err == nil {
				return lock, nil
			}
			c.unreleased.add(lock)
		}
		// The error includes the cause of a context that has ended, which is ErrLost under a lost job or lock.
		mayAskAgain := errors.Is(err, ErrLost) || errors.Is(err, Code("LockTimeout")) || errors.Is(err, Code("WaitCancelled")) || isHeld(err)
		if o.NoWait || ctx.Err() != nil || !mayAskAgain {
			return nil, err
		}
		if isHeld(err) {
			go c.sweep(ctx, lock)
		}
	}
}

// acquire asks for the lock once, and sets its token.
func (c *Client) acquire(ctx context.Context, lock *Lock, o LockOpts) error {
	request := fields{"lock": lock.Name, "client": lock.holder, "lease_ms": ms(o.Lease)}.with(fields{"note": o.Note})
	if o.Shared {
		request["mode"] = "shared"
	}
	if o.Permits != 0 {
		request["permits"] = fields{"count": 1, "of": o.Permits}
	}
	acquire := call{route: "lock/acquire", request: request}
	mayBeGranted := acquire.noteUnknown()
	if !o.NoWait {
		acquire.wait, acquire.patient = lockWait, true
		if len(c.nodes) == 1 {
			// The address may be a balancer.
			acquire.wait = longPoll
		}
		request["wait_ms"], request["keep_ms"] = ms(acquire.wait), ms(placeTime)
	}
	err := c.do(ctx, acquire, &struct{ Token *uint64 }{&lock.Token})
	if err != nil && ctx.Err() != nil {
		// A grant may have crossed the end of the wait.
		go func() {
			if ctx := context.WithoutCancel(ctx); c.findGrant(ctx, lock) {
				_ = c.Do(ctx, "lock/release", lock.grant(), nil)
			}
		}()
	} else if *mayBeGranted && isHeld(err) && c.findGrant(ctx, lock) {
		// The node that failed takes this grant back when it returns, so it is not safe to use.
		c.unreleased.add(&Lock{Name: lock.Name, holder: lock.holder, Token: lock.Token})
		lock.Token = 0
		if err := c.releaseEarlier(ctx, lock.Name); err != nil {
			return err
		}
		return c.acquire(ctx, lock, o)
	}
	return err
}

// findGrant sets the token of a grant whose answer was lost. Without lock:look, that grant has to expire.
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
func (l *Lock) Context() context.Context { return leased{l.lease.ctx, l.lease} }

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
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(l.lease.length, l.lease.client.config.Timeout))
	defer cancel()
	var answer struct {
		WasHeld bool `json:"was_held"`
	}
	release := call{route: "lock/release", request: l.grant(), patience: l.lease.renewal.patience}
	mayBeFreed := release.noteUnknown()
	err := l.lease.client.do(ctx, release, &answer)
	if isUnanswered(err) {
		l.lease.client.unreleased.add(l)
	}
	wasGone := err == nil && !answer.WasHeld || errors.Is(err, Code("LockHeldByOther")) || errors.Is(err, ErrStaleToken)
	switch {
	case lost != nil || !wasGone:
		return cmp.Or(lost, err)
	case *mayBeFreed:
		return nil
	}
	return fmt.Errorf("%w: the grant of %q had ended before its release", ErrLost, l.Name)
}

func (l *Lock) grant() fields { return fields{"lock": l.Name, "client": l.holder, "token": l.Token} }

func (l *Lock) condition() fields {
	return fields{"if_token": fields{"lock": l.Name, "token": l.Token}}
}

// WithLock runs a function under a lock, and releases the lock when the function has returned. The function's context
// ends with the given one, and with [Lock.Context]. The error includes [ErrLost] if the lock was lost meanwhile.
func (c *Client) WithLock(ctx context.Context, name string, opts *LockOpts, fn func(context.Context, *Lock) error) error {
	lock, err := c.Lock(ctx, name, opts)
	if err != nil {
		return err
	}
	return lock.run(ctx, fn)
}

func (l *Lock) run(ctx context.Context, fn func(context.Context, *Lock) error) (err error) {
	defer func() {
		// The work is done, so a release that fails only makes the next holder wait.
		if lost := l.Release(ctx); errors.Is(lost, ErrLost) {
			err = errors.Join(err, lost)
		}
	}()
	held, cancel := context.WithCancelCause(l.lease.ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })()
	return fn(leased{held, l.lease}, l)
}

// Lead takes part in an election, and runs a function for each term as the leader, as [Client.WithLock] does. After a
// lost term, Lead stands for election again. It ends with the context, or when the function returns in its term.
func (c *Client) Lead(ctx context.Context, name string, opts *LockOpts, fn func(context.Context, *Lock) error) error {
	for {
		lock, err := c.Lock(ctx, name, opts)
		if err != nil {
			return err
		}
		if err := lock.run(ctx, fn); !errors.Is(context.Cause(lock.lease.ctx), ErrLost) {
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
	err := c.do(ctx, call{route: "lock/explain", request: fields{"lock": name}}, &answer)
	return answer.Holders, err
}

// processName tells an operator who holds a lock or a job.
func processName() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s-%d", cut(host, 50), os.Getpid())
}

func orZero[T any](opts *T) T { return *cmp.Or(opts, new(T)) }
