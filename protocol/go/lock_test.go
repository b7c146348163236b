package trine

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestAPauseEndsTheContextAtItsFirstCheck(t *testing.T) {
	b := setUp(t)
	pauses := map[string]func(*instant){
		"frozen": func(i *instant) { i.monotonic = i.monotonic.Add(-time.Hour) },
		"asleep": func(i *instant) { i.wall = i.wall.Add(-time.Hour) },
	}
	for name, pause := range pauses {
		err := b.WithLock(b.ctx, b.name+name, &LockOpts{Lease: time.Hour}, func(ctx context.Context, lock *Lock) error {
			b.ok(ctx.Err())
			since := b.clock.now()
			pause(&since)
			lock.lease.since.Store(&since)
			b.is(ctx.Err(), context.Canceled)
			b.is(context.Cause(ctx), ErrLost)
			return nil
		})
		b.is(err, ErrLost)
	}
}

func TestALeaderThatIsCutOffEndsBeforeTheNextOneAndStandsAgain(t *testing.T) {
	b := setUp(t)
	client, isCutOff := b.severable()
	terms, ended := make(chan context.Context, 100), make(chan error, 1)
	ctx, resign := context.WithCancel(b.ctx)
	defer resign()
	go func() {
		ended <- client.Lead(ctx, b.name, &LockOpts{Lease: 3 * time.Second}, func(ctx context.Context, _ *Lock) error {
			terms <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	first := next(b, terms)
	isCutOff.Store(true)
	rival := must(b.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	b.is(first.Err(), context.Canceled)
	b.is(context.Cause(first), ErrLost)
	isCutOff.Store(false)
	b.ok(rival.Release(b.ctx))
	next(b, terms)
	resign()
	b.is(next(b, ended), context.Canceled)
}

func TestAWaitForALockEndsWithTheLossOfAnOuterOne(t *testing.T) {
	b := setUp(t)
	must(b.Lock(b.ctx, b.name+"inner", &LockOpts{Lease: time.Hour}))
	outer, ended := must(b.Lock(b.ctx, b.name+"outer", &LockOpts{Lease: 3 * time.Second})), make(chan error, 1)
	go func() { ended <- errorOf(b.Lock(outer.Context(), b.name+"inner", nil)) }()
	b.ok(b.Do(b.ctx, "lock/force-release", fields{"lock": outer.Name}, nil))
	b.is(next(b, ended), ErrLost)
}

func TestAWaiterAsksForItsPositionAgainAndOutlastsACut(t *testing.T) {
	b := setUp(t)
	names := make(chan string, 2)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/lock/acquire" || len(names) == cap(names) {
			node.ServeHTTP(w, r)
			return
		}
		var request struct{ Client string }
		_ = json.NewDecoder(r.Body).Decode(&request)
		if names <- request.Client; len(names) == cap(names) {
			panic(http.ErrAbortHandler)
		}
		http.Error(w, `{"code": "LockTimeout", "outcome": "refused"}`, http.StatusConflict)
	})
	must(client.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	b.equal(next(b, names), next(b, names))
}

func TestKindsOfLocks(t *testing.T) {
	b := setUp(t)
	// A release that is sent twice cannot tell whether its own first try has freed the lock.
	stopClock(&b.clock)
	try := func(name string, o LockOpts) (*Lock, error) {
		o.NoWait, o.Lease = true, time.Hour
		return b.Lock(b.ctx, b.name+name, &o)
	}
	for range 2 {
		must(try("read", LockOpts{Shared: true}))
		must(try("permits", LockOpts{Permits: 2}))
	}
	b.is(errorOf(try("read", LockOpts{})), ErrLockHeld)
	b.is(errorOf(try("permits", LockOpts{Permits: 2})), ErrLockHeld)

	forced := must(try("forced", LockOpts{}))
	b.ok(b.Do(b.ctx, "lock/force-release", fields{"lock": forced.Name}, nil))
	b.is(forced.Release(b.ctx), ErrLost)

	released := must(try("released", LockOpts{}))
	b.ok(released.Release(b.ctx))
	must(try("released", LockOpts{}))
	b.ok(released.Release(b.ctx))

	short, cancel := context.WithTimeout(b.ctx, 100*time.Millisecond)
	defer cancel()
	b.is(errorOf(b.Lock(short, b.name+"read", nil)), context.DeadlineExceeded)
}

func TestAMinimumHoldTimeMakesLaterCallersSkip(t *testing.T) {
	b := setUp(t)
	opts := &LockOpts{AtLeast: time.Hour}
	// The function's own ErrLockHeld is no skip.
	nested := func(ctx context.Context, _ *Lock) error { return errorOf(b.Lock(ctx, b.name, &LockOpts{NoWait: true})) }
	ran, err := b.TryWithLock(b.ctx, b.name, opts, nested)
	b.equal(ran, true)
	b.is(err, ErrLockHeld)
	b.equal(len(must(b.Holders(b.ctx, b.name))), 0)
	b.equal(must(b.TryWithLock(b.ctx, b.name, opts, nested)), false)

	for _, bad := range []*LockOpts{{AtLeast: -1}, {AtLeast: 25 * time.Hour}, {AtLeast: 1, Shared: true}, {AtLeast: 1, Permits: 2}} {
		b.is(errorOf(b.TryWithLock(b.ctx, b.name, bad, nested)), ErrInvalidArgument)
	}
}

func TestALockWhoseMinimumHoldTimeIsRefusedIsReleased(t *testing.T) {
	b := setUp(t)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/lock/hold-at-least" {
			http.Error(w, `{"code": "Forbidden", "outcome": "refused"}`, http.StatusForbidden)
			return
		}
		node.ServeHTTP(w, r)
	})
	b.is(errorOf(client.Lock(b.ctx, b.name, &LockOpts{AtLeast: time.Hour, Lease: time.Hour})), ErrForbidden)
	b.equal(len(must(b.Holders(b.ctx, b.name))), 0)
}

func TestAFillThatFailsPassesItsFillLeaseOn(t *testing.T) {
	b := setUp(t)
	opts, down := &FillOpts{Lease: 5 * time.Minute}, errors.New("down")
	b.is(errorOf(b.Cache.GetOrFill(b.ctx, b.name, opts, func(context.Context) ([]byte, error) { return nil, down })), down)
	value := must(b.Cache.GetOrFill(b.ctx, b.name, opts, func(ctx context.Context) ([]byte, error) {
		return []byte("stale"), errorOf(b.Cache.Put(ctx, b.name, []byte("\xffnewer"), nil))
	}))
	b.equal(string(value), "stale")
	b.equal(string(must(b.Cache.Get(b.ctx, b.name)).Value), "\xffnewer")
}

func TestAChangeEndsAWait(t *testing.T) {
	b := setUp(t)
	changes := make(chan Entry)
	go func() {
		for entry, err := range b.Cache.Watch(b.ctx, b.name) {
			if err == nil {
				changes <- entry
			}
		}
	}()
	b.equal(next(b, changes).Exists(), false)
	version := must(b.Cache.Put(b.ctx, b.name, nil, nil))
	b.equal(next(b, changes), Entry{[]byte{}, version})
	b.ok(b.Cache.Delete(b.ctx, b.name, nil))
	b.equal(next(b, changes).Exists(), false)
	b.equal(must(b.Cache.Add(b.ctx, b.name+"sum", 1<<53+1, nil)), int64(1<<53+1))
}

func TestAGrantThatCrossesTheEndOfItsWaitIsReleased(t *testing.T) {
	b := setUp(t)
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/lock/acquire" {
			node.ServeHTTP(httptest.NewRecorder(), r)
			cancel()
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	b.is(errorOf(client.Lock(ctx, b.name, &LockOpts{Lease: time.Hour})), context.Canceled)
	b.until("the lock is free", func() bool { return len(must(b.Holders(b.ctx, b.name))) == 0 })
}
