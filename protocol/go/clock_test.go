package trine

import (
	"sync"
	"time"
)

// A testClock keeps running, because the nodes and the network do, and also jumps ahead when a test says so.
type testClock struct {
	mutex sync.Mutex
	ahead time.Duration
	// due has the time on this clock at which each timer fires.
	due map[*time.Timer]time.Time
}

// takeOver replaces a clock that is not in use yet.
func takeOver(replaced *clock) *testClock {
	c := &testClock{due: map[*time.Timer]time.Time{}}
	*replaced = clock{read: c.read, after: c.after, afterFunc: c.afterFunc}
	return c
}

func (c *testClock) read() time.Time {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return time.Now().Add(c.ahead)
}

func (c *testClock) after(d time.Duration) <-chan time.Time {
	fired := make(chan time.Time, 1)
	c.afterFunc(d, func() { fired <- c.read() })
	return fired
}

func (c *testClock) afterFunc(d time.Duration, f func()) (stop func() bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	timer := time.AfterFunc(d, f)
	c.due[timer] = time.Now().Add(c.ahead + d)
	return func() bool {
		// Without the mutex, advance could start the timer again just after this has found it stopped.
		c.mutex.Lock()
		defer c.mutex.Unlock()
		return timer.Stop()
	}
}

func (c *testClock) advance(by time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.ahead += by
	for timer, due := range c.due {
		if isPending := timer.Stop(); isPending {
			timer.Reset(time.Until(due) - c.ahead)
		} else {
			delete(c.due, timer)
		}
	}
}

// advanceUntil moves a clock in steps. One jump might come before the wait that it is meant to end has begun.
func (b *bench) advanceUntil(c *testClock, step time.Duration, what string, holds func() bool) {
	b.Helper()
	b.until(what, func() bool {
		if holds() {
			return true
		}
		c.advance(step)
		return false
	})
}
