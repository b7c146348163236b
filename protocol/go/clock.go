package trine

// This file is where a client and its workers read the time and wait for it. Tests give them a clock that can jump
// ahead. Only the deadlines of contexts always follow the real time.

import (
	"context"
	"time"
)

// A clock stands for [time.Now], [time.After] and [time.AfterFunc].
type clock struct {
	read      func() time.Time
	after     func(time.Duration) <-chan time.Time
	afterFunc func(d time.Duration, f func()) (stop func() bool)
}

var realClock = clock{
	read:      time.Now,
	after:     time.After,
	afterFunc: func(d time.Duration, f func()) func() bool { return time.AfterFunc(d, f).Stop },
}

// An instant is a reading of two clocks. The monotonic one stops while the machine sleeps, and the wall clock may be
// set back. The one that has gone further counts, so a lease may seem shorter than it is, and not longer.
type instant struct{ monotonic, wall time.Time }

func (c clock) now() instant {
	t := c.read()
	// Round(0) strips the monotonic reading, so that differences use the wall clock.
	return instant{monotonic: t, wall: t.Round(0)}
}

// after returns the time from an earlier instant to this one.
func (i instant) after(earlier instant) time.Duration {
	return max(i.monotonic.Sub(earlier.monotonic), i.wall.Sub(earlier.wall))
}

func (c clock) age(i instant) time.Duration { return c.now().after(i) }

func (c clock) since(t time.Time) time.Duration { return c.read().Sub(t) }

// sleep ends early with its context.
func (c clock) sleep(ctx context.Context, d time.Duration) {
	select {
	case <-c.after(d):
	case <-ctx.Done():
	}
}
