package trine

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"testing"
	"time"
)

// expiring is a context whose deadline passes when the test says so.
type expiring struct {
	context.Context
	expired chan struct{}
}

func (c expiring) Done() <-chan struct{} { return c.expired }

func (c expiring) Err() error {
	select {
	case <-c.expired:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func TestAFunctionGetsTheDeadlineAndTheValuesOfItsCaller(t *testing.T) {
	b := setUp(t)
	type key struct{}
	withLock := func(fn func(context.Context) error) func(context.Context, *Lock) error {
		return func(ctx context.Context, _ *Lock) error { return fn(ctx) }
	}
	for name, run := range map[string]func(context.Context, func(context.Context) error) error{
		"WithLock": func(ctx context.Context, fn func(context.Context) error) error {
			return b.WithLock(ctx, b.name, nil, withLock(fn))
		},
		"TryWithLock": func(ctx context.Context, fn func(context.Context) error) error {
			return errorOf(b.TryWithLock(ctx, b.name, nil, withLock(fn)))
		},
		"Lead": func(ctx context.Context, fn func(context.Context) error) error {
			return b.Lead(ctx, b.name, nil, withLock(fn))
		},
		"GetOrFill": func(ctx context.Context, fn func(context.Context) error) error {
			compute := func(ctx context.Context) ([]byte, error) { return nil, fn(ctx) }
			return errorOf(b.Cache.GetOrFill(ctx, b.name, &FillOpts{Lease: 5 * time.Minute}, compute))
		},
	} {
		t.Log(name)
		caller := expiring{context.WithValue(b.ctx, key{}, name), make(chan struct{})}
		err := run(caller, func(ctx context.Context) error {
			deadline, _ := ctx.Deadline()
			wanted, _ := caller.Deadline()
			b.equal(deadline, wanted)
			b.equal(ctx.Value(key{}), name)
			close(caller.expired)
			next(b, ctx.Done())
			return ctx.Err()
		})
		b.is(err, context.DeadlineExceeded)
	}
}

func TestTheContextOfALockEndsAtOnceWithItsCallerAndWithAnOuterLock(t *testing.T) {
	b := setUp(t)
	long, gone := &LockOpts{Lease: time.Hour}, errors.New("the user has gone")
	caller, cancel := context.WithCancelCause(b.ctx)
	b.ok(b.WithLock(caller, b.name, long, func(ctx context.Context, _ *Lock) error {
		cancel(gone)
		b.is(ctx.Err(), context.Canceled)
		b.is(context.Cause(ctx), gone)
		return nil
	}))

	outer := must(b.Lock(b.ctx, b.name+"outer", long))
	b.ok(b.WithLock(outer.Context(), b.name, long, func(ctx context.Context, _ *Lock) error {
		since := instant{monotonic: time.Now().Add(-time.Hour), wall: time.Now()}
		outer.lease.since.Store(&since)
		b.is(ctx.Err(), context.Canceled)
		b.is(context.Cause(ctx), ErrLost)
		return nil
	}))
}

func TestAWaiterThatGivesUpLeavesTheLineAlthoughAProxyKeepsItsRequest(t *testing.T) {
	b := setUp(t)
	for name, opts := range map[string]*LockOpts{"exclusive": {Lease: time.Hour}, "permits": {Lease: time.Hour, Permits: 1}} {
		name = b.name + name
		holder := must(b.Lock(b.ctx, name, opts))
		shown := func() (line struct{ Holders, Waiters []json.RawMessage }) {
			b.ok(b.Do(b.ctx, "lock/explain", fields{"lock": name}, &line))
			return line
		}
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			request := peek(r)
			if request["wait_ms"] == nil {
				node.ServeHTTP(w, r)
				return
			}
			request["wait_ms"] = ms(time.Hour)
			_ = b.do(b.ctx, call{request: rawRequest{"lock/acquire", request}, wait: time.Hour}, nil)
		})
		ctx, cancel := context.WithCancel(b.ctx)
		ended := make(chan error, 1)
		go func() { ended <- errorOf(client.Lock(ctx, name, opts)) }()
		b.until("the request waits", func() bool { return len(shown().Waiters) == 1 })
		cancel()
		b.is(next(b, ended), context.Canceled)
		b.until("the line is empty", func() bool { return len(shown().Waiters) == 0 })
		b.ok(holder.Release(b.ctx))
		b.until("the lock is free", func() bool {
			line := shown()
			return len(line.Holders)+len(line.Waiters) == 0
		})
	}
}

func TestAGrantThatCrossesTheEndOfItsWaitIsReleasedBeforeTheProgramCanExit(t *testing.T) {
	b := setUp(t)
	for name, opts := range map[string]*LockOpts{"exclusive": {Lease: time.Hour}, "permits": {Lease: time.Hour, Permits: 1}} {
		name = b.name + name
		ctx, cancel := context.WithCancel(b.ctx)
		var once sync.Once
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if request := peek(r); request["wait_ms"] != nil {
				once.Do(func() {
					_ = b.Do(b.ctx, "lock/acquire", request, nil)
					cancel()
				})
				<-r.Context().Done()
				return
			}
			node.ServeHTTP(w, r)
		})
		// The waiter stays for only giveUpTime.
		stopClock(&client.clock)
		b.is(errorOf(client.Lock(ctx, name, opts)), context.Canceled)
		b.equal(len(must(b.Holders(b.ctx, name))), 0)
	}
}

func TestAFillThatPanicsPassesItsFillLeaseOn(t *testing.T) {
	b := setUp(t)
	opts := &FillOpts{Lease: 5 * time.Minute}
	func() {
		defer func() { b.equal(recover(), "down") }()
		_, _ = b.Cache.GetOrFill(b.ctx, b.name, opts, func(context.Context) ([]byte, error) { panic("down") })
	}()
	value, err := b.Cache.GetOrFill(b.ctx, b.name, opts, func(context.Context) ([]byte, error) { return []byte("up"), nil })
	b.ok(err)
	b.equal(string(value), "up")
}

func TestAJobThatNoWorkerHasDeliveredPointsToTheTestPackage(t *testing.T) {
	b := setUp(t)
	for _, job := range []*Job[int]{{}, {JobInfo: &JobInfo{Attempt: 1}}} {
		for _, err := range []error{job.SaveProgress(b.ctx, 1), job.LoadProgress(b.ctx, new(int)), Sleep(b.ctx, "nap", 0)} {
			b.is(err, ErrInvalidArgument)
			b.has(err.Error(), "trinetest.Run")
		}
	}
}
