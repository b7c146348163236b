package trine

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// An unreliable cluster has no leader while isDown.
type unreliable struct {
	client *Client
	isDown atomic.Bool
	runs   atomic.Int64
}

func (b *bench) unreliable() *unreliable {
	u := &unreliable{}
	u.client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if !u.isDown.Load() {
			node.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"code": "NoLeader", "outcome": "not_done"}`)
	})
	return u
}

// cut begins an outage. Nothing succeeds during it, so the client can give up soon.
func (u *unreliable) cut() {
	u.isDown.Store(true)
	u.client.outageTime = 50 * time.Millisecond
}

func (u *unreliable) compute(context.Context) ([]byte, error) {
	return fmt.Append(nil, u.runs.Add(1)), nil
}

func TestAFillRunsItsFunctionOncePerCallInAnOutage(t *testing.T) {
	b := setUp(t)
	u := b.unreliable()
	fill := func() string { return string(must(u.client.Cache.GetOrFill(b.ctx, b.name, nil, u.compute))) }
	must(b.Cache.Put(b.ctx, b.name, []byte("stored"), nil))
	u.cut()
	b.equal(fill(), "1")
	// A call that asked the cluster again would now outlast the test.
	u.client.outageTime = time.Hour
	b.equal(fill(), "2")
	u.isDown.Store(false)
	b.until("the cache is used again", func() bool { return fill() == "stored" })
}

func TestAFillReturnsItsValueIfTheOutageBeginsWhileItsFunctionRuns(t *testing.T) {
	b := setUp(t)
	u := b.unreliable()
	value, err := u.client.Cache.GetOrFill(b.ctx, b.name, nil, func(ctx context.Context) ([]byte, error) {
		u.cut()
		return u.compute(ctx)
	})
	b.ok(err)
	b.equal(string(value), "1")
	b.equal(u.runs.Load(), int64(1))
}

func TestAFillStillReturnsARefusal(t *testing.T) {
	b := setUp(t)
	b.is(errorOf(b.Cache.GetOrFill(b.ctx, "", nil, nil)), ErrInvalidArgument)
}
