package trine

// This file remembers that the cluster is down, for calls that would rather go on without it than wait. An outage begins
// when such a call has found no node that serves. It ends when a probe in the background gets any answer, or when no
// call has asked for so long that probing is not worth it.

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// outageTime is how long a call that can do without the cluster goes on trying. It is longer than a failover.
	outageTime       = 5 * time.Second
	outageProbePause = 250 * time.Millisecond
	outageIdleTime   = time.Minute
)

type outage struct {
	isProbing atomic.Bool
	// asked is when a call has last gone on without the cluster.
	asked atomic.Pointer[instant]
}

func (c *Client) isDown() bool {
	if !c.outage.isProbing.Load() {
		return false
	}
	c.outage.asked.Store(present(c.clock.now()))
	return true
}

// outageLimit is the time for a request whose caller can do without the answer. Half of the context's time is left for that.
func (c *Client) outageLimit(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(c.outageTime, time.Until(deadline)/2)
	}
	return c.outageTime
}

// isUnavailable tells whether the error of a request for this key means that the cluster cannot serve it now. If so, an
// outage may begin.
func (c *Client) isUnavailable(ctx context.Context, err error, key string) bool {
	var failure *Error
	if ctx.Err() != nil || !errors.As(err, &failure) || failure.Outcome == Refused {
		return false
	}
	if c.outageWarning.isDue(c.clock, failoverTime) {
		c.config.Logger.Warn("trine: GetOrFill goes on without the cache while that is unavailable", "error", err)
	}
	c.outage.asked.Store(present(c.clock.now()))
	// Other errors, such as OwnerAway, may concern only this key.
	if failure.isOfNode() && c.outage.isProbing.CompareAndSwap(false, true) {
		go c.probeOutage(key)
	}
	return true
}

func (c *Client) probeOutage(key string) {
	defer c.outage.isProbing.Store(false)
	for c.clock.age(*c.outage.asked.Load()) < outageIdleTime {
		err := c.do(context.Background(), call{request: wire.CacheGet{Key: key}, timeout: c.probeTime}, nil)
		var failure *Error
		if !errors.As(err, &failure) || !failure.isOfNode() {
			return
		}
		c.clock.sleep(context.Background(), outageProbePause)
	}
}
