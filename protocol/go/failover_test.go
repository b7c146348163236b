package trine

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

// frozen returns an address that accepts connections and never answers.
func (b *bench) frozen() string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	b.Cleanup(func() { listener.Close() })
	return "http://" + listener.Addr().String()
}

// swallow keeps a request unanswered until its client hangs up.
func swallow(r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func turnAway(w http.ResponseWriter, code string) {
	http.Error(w, `{"code": "`+code+`", "outcome": "not_done", "retry_after_ms": 3600000}`, http.StatusServiceUnavailable)
}

func TestAWorkerOutlastsAnswersThatAreNotOfANode(t *testing.T) {
	b := setUp(t)
	statuses, answered := []int{200, 404, 301, 401, 403, 502}, map[string]*atomic.Int64{"/v1/queue/send": {}, "/v1/queue/receive": {}}
	b.Client = b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if count := answered[r.URL.Path]; count != nil {
			if i := int(count.Add(1)) - 1; i < len(statuses) {
				http.Error(w, `{"outcome": "refused"}`, statuses[i])
				return
			}
		}
		node.ServeHTTP(w, r)
	})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(context.Context, *Job[int]) (int, error) { return 7, nil })
	sent, err := task.Send(b.ctx, b.Client, 0, nil)
	b.ok(err)
	b.ok(errorOf(task.Result(b.ctx, b.Client, sent)))
}

func TestTheStatusOfAProxySaysWhetherAWriteIsRepeated(t *testing.T) {
	b := setUp(t)
	add := func(status int) error {
		var hasFailed atomic.Bool
		return errorOf(b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/cache/add" && !hasFailed.Swap(true) {
				w.WriteHeader(status)
				return
			}
			node.ServeHTTP(w, r)
		}).Cache.Add(b.ctx, b.name, 1, nil))
	}
	b.is(add(413), ErrTooLarge)
	b.ok(add(404))
	for _, status := range []int{200, 408, 502, 503} {
		b.equal(hasOutcome(add(status), Unknown), true)
	}
}

func TestTheErrorOfAWrongAddressShowsWhatHasAnswered(t *testing.T) {
	b := setUp(t)
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	var tries atomic.Int64
	client := b.through(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if r.URL.Path == "/v1/cache/add" && tries.Add(1) == 2 {
			cancel()
			swallow(r)
		}
		http.NotFound(w, r)
	})
	b.has(errorOf(client.Cache.Add(ctx, b.name, 1, nil)).Error(), "404 page not found")
}

func TestAWriteIsNotSentToAFrozenNode(t *testing.T) {
	b := setUp(t)
	refusing := b.standIn(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { turnAway(w, "NoLeader") })
	client := b.connect(Config{URLs: []string{b.frozen(), refusing, b.frozen(), nodeURL}})
	b.ok(errorOf(client.Cache.Add(b.ctx, b.name, 1, nil)))
}

func TestAWriteIsNotSentToAProxyWhoseNodeIsDown(t *testing.T) {
	b := setUp(t)
	down := b.standIn(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { w.WriteHeader(http.StatusBadGateway) })
	var hasRefused atomic.Bool
	electing := b.standIn(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/cache/add" && !hasRefused.Swap(true) {
			turnAway(w, "NoLeader")
			return
		}
		node.ServeHTTP(w, r)
	})
	// The second try comes to the proxy just after it has answered the probe of the first.
	b.ok(errorOf(b.connect(Config{URLs: []string{down, electing}}).Cache.Add(b.ctx, b.name, 1, nil)))
}

func TestAnUnhealthyNodeIsLeftWhateverPauseItAsksFor(t *testing.T) {
	b := setUp(t)
	for _, code := range []string{"NoLeader", "NotReady", "BusLeaseLapsed", "ShuttingDown"} {
		// A balancer of TCP ties the first connection to the unhealthy node.
		var first atomic.Value
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if first.CompareAndSwap(nil, r.RemoteAddr); first.Load() == r.RemoteAddr {
				turnAway(w, code)
				return
			}
			node.ServeHTTP(w, r)
		})
		b.ok(errorOf(client.Cache.Get(b.ctx, b.name)))
	}
}

func TestALateAnswerCountsAndItsLeaseStartsWithItsOwnTry(t *testing.T) {
	b := setUp(t)
	// Each try is answered only once the next one has arrived.
	var mutex sync.Mutex
	var last chan struct{}
	var lastArrival time.Time
	client := b.through(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if r.URL.Path != "/v1/lock/renew" {
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		overtaken, arrival := make(chan struct{}), time.Now()
		mutex.Lock()
		if last != nil {
			close(last)
		}
		last = overtaken
		mutex.Unlock()
		select {
		case <-r.Context().Done():
		case <-overtaken:
			mutex.Lock()
			defer mutex.Unlock()
			if arrival.After(lastArrival) {
				lastArrival = arrival
			}
			_, _ = io.WriteString(w, `{"token": 1}`)
		}
	})
	l := &lease{client: client, renewal: call{request: wire.LockRenew{}, overlapAfter: 100 * time.Millisecond}}
	l.ctx, l.end = context.WithCancelCause(b.ctx)
	l.renew(b.ctx)
	b.ok(context.Cause(l.ctx))
	mutex.Lock()
	defer mutex.Unlock()
	b.equal(l.since.Load().monotonic.Before(lastArrival), true)
}

func TestASlowClusterGetsAWriteOnce(t *testing.T) {
	b := setUp(t)
	var writes atomic.Int64
	slowNode := func() string {
		probed := make(chan struct{})
		return b.standIn(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			if r.URL.Path == "/healthz" {
				select {
				case probed <- struct{}{}:
				default:
				}
				return
			}
			writes.Add(1)
			// By the fourth probe, the client would have left a silent node, and would have added a try to a read.
			for range 4 {
				select {
				case <-probed:
				case <-b.ctx.Done():
				}
			}
			_, _ = io.WriteString(w, `{"sum": 1}`)
		})
	}
	b.ok(errorOf(b.connect(Config{URLs: []string{slowNode(), slowNode()}}).Cache.Add(b.ctx, b.name, 1, nil)))
	b.equal(writes.Load(), int64(1))
}

func TestAGrantThatAnOutageHasLeftIsReleasedBeforeTheNextAcquire(t *testing.T) {
	b := setUp(t)
	client, isCutOff := b.severable()
	opts := &LockOpts{Lease: time.Hour, NoWait: true}
	lock := must(client.Lock(b.ctx, b.name, opts))
	isCutOff.Store(true)
	client.config.Timeout = time.Nanosecond
	b.is(lock.Release(b.ctx), ErrUnreachable)
	client.config.Timeout = patience
	isCutOff.Store(false)
	b.ok(errorOf(client.Lock(b.ctx, b.name, opts)))
}

func TestAGrantWhoseAnswerWasLostIsNotUsedBecauseItsNodeMayTakeItBack(t *testing.T) {
	b := setUp(t)
	for _, noWait := range []bool{false, true} {
		lostGrants := make(chan fields, 1)
		var hasFailed atomic.Bool
		client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path != "/v1/lock/acquire" || hasFailed.Swap(true) {
				node.ServeHTTP(w, r)
				return
			}
			node.ServeHTTP(httptest.NewRecorder(), r)
			holder := must(b.Holders(b.ctx, b.name))[0]
			lostGrants <- fields{"lock": b.name, "client": holder.Client, "token": holder.Token}
			w.WriteHeader(http.StatusBadGateway)
		})
		lock := must(client.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour, NoWait: noWait}))
		// The node does this when it returns. The release is refused if the grant has ended.
		_ = b.Do(b.ctx, "lock/release", next(b, lostGrants), nil)
		b.ok(lock.Release(b.ctx))
	}
}

func TestAWaiterReleasesAGrantThatGoesToItsAbandonedRequest(t *testing.T) {
	b := setUp(t)
	opts := &LockOpts{Lease: time.Hour}
	holder := must(b.Lock(b.ctx, b.name, opts))
	hasWaiters := func(count int) bool {
		var shown struct{ Waiters []json.RawMessage }
		return b.Do(b.ctx, "lock/explain", fields{"lock": b.name}, &shown) == nil && len(shown.Waiters) >= count
	}
	var hasFailed atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/lock/acquire" || hasFailed.Swap(true) {
			node.ServeHTTP(w, r)
			return
		}
		// The request goes on waiting, as that of a node that has died.
		var request fields
		_ = json.NewDecoder(r.Body).Decode(&request)
		request["wait_ms"] = ms(patience)
		go func() { _ = b.do(b.ctx, call{request: rawRequest{"lock/acquire", request}, wait: patience}, nil) }()
		b.until("the request waits", func() bool { return hasWaiters(1) })
		http.Error(w, `{"code": "Deadlock", "outcome": "refused"}`, http.StatusConflict)
	})
	ended := make(chan error, 1)
	go func() { ended <- errorOf(client.Lock(b.ctx, b.name, opts)) }()
	b.until("both requests wait", func() bool { return hasWaiters(2) })
	b.ok(holder.Release(b.ctx))
	b.ok(next(b, ended))
}

func TestAWaiterThatTheClusterDropsAsksAgain(t *testing.T) {
	b := setUp(t)
	var hasFailed atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/lock/acquire" && !hasFailed.Swap(true) {
			http.Error(w, `{"code": "WaitCancelled", "outcome": "refused"}`, http.StatusConflict)
			return
		}
		node.ServeHTTP(w, r)
	})
	b.ok(errorOf(client.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour})))
}
