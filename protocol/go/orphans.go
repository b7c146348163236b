package trine

// A fault can leave a grant of a lock that nobody uses, which would keep everybody waiting until its lease ends. This
// file frees such grants. They arise in two ways:
//
//   - A release reaches no node. The client repeats it before it next asks for that lock.
//   - A caller gives up, but its request stays in line. The client withdraws it, or releases the grant that it gets.
//
// On a stream, the answer to a cancelled call still arrives. The client gives back the grant, jobs or fill lease in it.

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// unreleasedMax bounds the failed releases that a client remembers. The grants of older ones have to expire.
	unreleasedMax = 1024
	// sweepTick is the time between two polls for the grant of an abandoned request.
	sweepTick = 250 * time.Millisecond
	// giveUpTime is how long a waiter whose context has ended stays to say so, in case its program exits next.
	giveUpTime = 200 * time.Millisecond
)

// unreleased has the grants whose release has reached no node. Leases stand still while the cluster is down, so such a
// grant outlasts the outage.
type unreleased struct {
	mutex sync.Mutex
	locks []*Lock
}

func (u *unreleased) add(lock *Lock) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	if len(u.locks) >= unreleasedMax {
		// Forget the oldest.
		u.locks = u.locks[1:]
	}
	u.locks = append(u.locks, lock)
}

func (u *unreleased) remove(lock *Lock) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.locks = slices.DeleteFunc(u.locks, func(other *Lock) bool { return other == lock })
}

func (u *unreleased) find(name string) *Lock {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	for _, lock := range u.locks {
		if lock.Name == name {
			return lock
		}
	}
	return nil
}

// releaseEarlier repeats the failed releases of a lock.
func (c *Client) releaseEarlier(ctx context.Context, name string) error {
	for {
		lock := c.unreleased.find(name)
		if lock == nil {
			return nil
		}
		release := call{request: lock.releaseRequest(), retryForever: true}
		if err := c.do(ctx, release, nil); isUnanswered(err) {
			return err
		}
		// Any answer settles the grant, a refusal too.
		c.unreleased.remove(lock)
	}
}

func isUnanswered(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// giveUp cleans up after an acquire whose context has ended. Closing the connection is not enough: a proxy may keep the
// request alive, or the node may have granted the lock just before the caller stopped reading.
func (c *Client) giveUp(ctx context.Context, lock *Lock, acquire wire.LockAcquire) {
	abandoned := &Lock{Name: lock.Name, holder: lock.holder}
	hasLeft := make(chan struct{})
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockWait+answerTime)
		defer cancel()
		if acquire.WaitMs > 0 {
			c.leaveLine(ctx, abandoned, acquire)
		}
		isWaiting := c.sweepOnce(ctx, abandoned)
		close(hasLeft)
		// The request is still in line if its withdrawal has failed, or has overtaken it.
		if isWaiting {
			c.sweep(ctx, abandoned)
		}
	}()
	select {
	case <-hasLeft:
	case <-c.clock.after(giveUpTime):
	}
}

// leaveLine repeats an acquire without a wait, which takes over its position in line and gives that up.
func (c *Client) leaveLine(ctx context.Context, abandoned *Lock, acquire wire.LockAcquire) {
	acquire.WaitMs = 0
	answer := struct{ Token *uint64 }{&abandoned.Token}
	if err := c.do(ctx, call{request: acquire, once: true}, &answer); err == nil {
		// Its turn had just come.
		_ = c.do(ctx, call{request: abandoned.releaseRequest()}, nil)
	}
}

// sweep watches a request that may still wait in line although nobody awaits it, and releases the grant that it gets.
func (c *Client) sweep(ctx context.Context, abandoned *Lock) {
	for c.sweepOnce(ctx, abandoned) {
		c.clock.sleep(ctx, sweepTick)
	}
}

// sweepOnce releases the grant of an abandoned request, if it has one, and tells whether the request is seen in line.
func (c *Client) sweepOnce(ctx context.Context, abandoned *Lock) (isWaiting bool) {
	isOurs := func(h Holder) bool { return h.Client == abandoned.holder }
	explain := call{request: wire.LockExplain{Lock: abandoned.Name}, retryForever: true}
	var shown struct{ Holders, Waiters []Holder }
	if err := c.do(ctx, explain, &shown); err != nil {
		return false
	}
	if i := slices.IndexFunc(shown.Holders, isOurs); i >= 0 {
		abandoned.Token = shown.Holders[i].Token
		_ = c.do(ctx, call{request: abandoned.releaseRequest()}, nil)
	}
	return slices.ContainsFunc(shown.Waiters, isOurs)
}

// giveBack frees what a call has won after its caller had left, in the background.
func (c *Client) giveBack(request *outgoing, r reply) {
	switch request.route {
	case "lock/acquire", "queue/receive", "queue/ack-and-receive", "cache/fill":
	default:
		return
	}
	var asked struct {
		Lock, Client, Queue, Key string
		Also                     []string
	}
	var won struct {
		Token    uint64
		Status   string
		Messages []struct{ Receipt string }
	}
	if json.Unmarshal(request.body.AppendRawJSON(nil, false), &asked) != nil || json.Unmarshal(r.text, &won) != nil {
		return
	}
	// What cannot be given back has to expire.
	ask := func(request wire.Request) { _ = c.do(context.Background(), call{request: request}, nil) }
	if request.route == "lock/acquire" {
		go ask(wire.LockRelease{Lock: asked.Lock, Also: asked.Also, Client: asked.Client, Token: won.Token})
	}
	if won.Status == "yours" {
		// As in passFillOn, a deletion ends the fill lease.
		go ask(wire.CacheDelete{Key: asked.Key, IfExists: present(false)})
	}
	for _, message := range won.Messages {
		// A snooze uses no attempt.
		go ask(wire.QueueSnooze{QueueReceipt: wire.QueueReceipt{Queue: asked.Queue, Receipt: message.Receipt}})
	}
}
