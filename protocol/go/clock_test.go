package trine

import (
	"runtime"
	"strings"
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

// shortTimerMax covers the pauses between the tries of a call, and the linger of a batch.
const shortTimerMax = failoverPause

// A stoppedClock moves only when a test says so. However slow the machine is, no limit of the client passes, and no try
// is joined by another. Only short timers also fire by themselves.
type stoppedClock struct {
	mutex  sync.Mutex
	now    time.Time
	timers map[*stoppedTimer]struct{}
}

type stoppedTimer struct {
	due  time.Time
	fire func()
	// setter is the full name of the function that has called after.
	setter string
}

// stopClock replaces a clock that is not in use yet.
func stopClock(replaced *clock) *stoppedClock {
	c := &stoppedClock{now: time.Now(), timers: map[*stoppedTimer]struct{}{}}
	afterFunc := func(d time.Duration, f func()) func() bool { return c.set(d, f, "") }
	*replaced = clock{read: c.read, after: c.after, afterFunc: afterFunc}
	return c
}

func (c *stoppedClock) read() time.Time {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.now
}

func (c *stoppedClock) after(d time.Duration) <-chan time.Time {
	callers := make([]uintptr, 8)
	frame, _ := runtime.CallersFrames(callers[:runtime.Callers(2, callers)]).Next()
	fired := make(chan time.Time, 1)
	c.set(d, func() { fired <- c.read() }, frame.Function)
	return fired
}

func (c *stoppedClock) set(d time.Duration, f func(), setter string) (stop func() bool) {
	if d <= shortTimerMax {
		return time.AfterFunc(d, f).Stop
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	timer := &stoppedTimer{due: c.now.Add(d), fire: f, setter: setter}
	c.timers[timer] = struct{}{}
	return func() bool {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		_, isPending := c.timers[timer]
		delete(c.timers, timer)
		return isPending
	}
}

func (c *stoppedClock) advance(by time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.now = c.now.Add(by)
	for timer := range c.timers {
		if !timer.due.After(c.now) {
			delete(c.timers, timer)
			go timer.fire()
		}
	}
}

// isWaiting tells whether a function or a method with this name has a timer that has yet to fire.
func (c *stoppedClock) isWaiting(function string) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for timer := range c.timers {
		if strings.HasSuffix(timer.setter, "."+function) {
			return true
		}
	}
	return false
}

// awaitTimer keeps a test from advancing the clock before the wait that it means to end has begun.
func (b *bench) awaitTimer(c *stoppedClock, function string) {
	b.Helper()
	b.until(function+" waits", func() bool { return c.isWaiting(function) })
}
