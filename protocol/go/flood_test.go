package trine

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"testing"
	"time"
)

// A flood is a client whose requests of one route are held, unless they name the test's quiet queue.
type flood struct {
	*bench
	// arrived has the body of each request that is held, and pass lets one of them through.
	arrived chan fields
	pass    chan struct{}
	clock   *stoppedClock
	calls   sync.WaitGroup
}

func setUpFlood(t *testing.T, route string) *flood {
	f := &flood{bench: setUp(t), arrived: make(chan fields, 1000), pass: make(chan struct{})}
	f.Client = f.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/"+route {
			if body := peek(r); body["queue"] != f.name+"quiet" && body["wait_ms"] == nil {
				f.arrived <- body
				select {
				case <-f.pass:
				case <-r.Context().Done():
					return
				}
			}
		}
		node.ServeHTTP(w, r)
	})
	f.clock = stopClock(&f.Client.clock)
	t.Cleanup(f.calls.Wait)
	return f
}

// begin starts a call that lasts until the end of the test at most.
func (f *flood) begin(call func(context.Context) error) {
	f.calls.Add(1)
	go func() {
		defer f.calls.Done()
		_ = call(f.ctx)
	}()
}

// fill starts calls, and waits until all are held.
func (f *flood) fill(count int, call func(context.Context) error) {
	for range count {
		f.begin(call)
	}
	for range count {
		next(f.bench, f.arrived)
	}
}

// send has a guard, so it shares no request. A node would refuse it.
func (f *flood) send(queue, key string) func(context.Context) error {
	return func(ctx context.Context) error {
		opts := &SendOpts{Key: key, If: &Lock{Name: f.name, Token: 1}}
		return errorOf(Task[int, int]{Name: "task", Queue: f.name + queue}.Send(ctx, f.Client, 0, opts))
	}
}

func (f *flood) plainSend(queue string) func(context.Context) error {
	return func(ctx context.Context) error {
		return errorOf(Task[int, int]{Name: "task", Queue: f.name + queue}.Send(ctx, f.Client, 0, nil))
	}
}

func (f *flood) put(ctx context.Context) error {
	return errorOf(f.Cache.Put(ctx, f.name, []byte("value"), &WriteOpts{KeepTTL: true}))
}

func (f *flood) tryLock(ctx context.Context) error {
	return errorOf(f.Lock(ctx, f.name+"tried", &LockOpts{NoWait: true}))
}

func (f *flood) sendsInLine() (count int) {
	sends := &f.newWork.sends
	sends.mutex.Lock()
	defer sends.mutex.Unlock()
	for _, l := range sends.lanes {
		count += l.line.Len()
	}
	return count
}

// staysInClient checks that a call runs out of time without being sent.
func (f *flood) staysInClient(call func(context.Context) error) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.ctx, 100*time.Millisecond)
	defer cancel()
	err := call(ctx)
	f.is(err, ErrTooManyInFlight)
	f.equal(hasOutcome(err, NotDone), true)
	f.equal(len(f.arrived), 0)
}

func TestAFloodOfSendsHoldsUpOnlySendsToItsQueue(t *testing.T) {
	f := setUpFlood(t, "queue/send")
	f.fill(laneSlotsMax, f.send("busy", ""))
	f.staysInClient(f.send("busy", ""))
	f.staysInClient(f.plainSend("busy"))
	f.staysInClient(func(ctx context.Context) error {
		return f.Do(ctx, "queue/send", fields{"queue": f.name + "busy", "body": "text"}, nil)
	})
	f.ok(f.plainSend("quiet")(f.ctx))
	f.ok(f.put(f.ctx))
	f.ok(f.tryLock(f.ctx))
	must(f.Cache.Get(f.ctx, f.name))
}

func TestQueuesTakeTurnsAndEachKeepsItsOrder(t *testing.T) {
	f := setUpFlood(t, "queue/send")
	f.fill(slotsMax/2, f.send("x", ""))
	f.fill(slotsMax/2, f.send("y", ""))
	for i, key := range []string{"a1", "a2", "a3", "b1", "b2"} {
		f.begin(f.send(key[:1], key))
		f.until("the send is in line", func() bool { return f.sendsInLine() == i+1 })
	}
	// A call that leaves the line takes no turn with it.
	f.staysInClient(f.send("c", ""))
	for _, key := range []string{"a1", "b1", "a2", "b2", "a3"} {
		f.pass <- struct{}{}
		f.equal(next(f.bench, f.arrived)["key"], key)
	}
	close(f.pass)
	f.calls.Wait()
	f.equal(f.newWork.sends.held, 0)
	f.equal(len(f.newWork.sends.lanes), 0)
}

func TestASlowSendIsOverlappedOnlyInAFreeSlot(t *testing.T) {
	f := setUpFlood(t, "queue/send")
	f.fill(laneSlotsMax-1, f.send("busy", ""))
	f.until("each send has its timer", func() bool {
		f.clock.mutex.Lock()
		defer f.clock.mutex.Unlock()
		return len(f.clock.timers) >= laneSlotsMax-1
	})
	f.clock.advance(overlapTimeMax)
	next(f.bench, f.arrived)
	// All timers have just fired, so a short deadline could pass before this send reaches the line.
	f.begin(f.send("busy", ""))
	f.until("the send is in line", func() bool { return f.sendsInLine() == 1 })
	f.equal(len(f.arrived), 0)
	close(f.pass)
	f.calls.Wait()
	f.equal(f.newWork.sends.held, 0)
}

func TestACallInLineEndsWithItsContext(t *testing.T) {
	f := setUpFlood(t, "queue/send")
	f.fill(laneSlotsMax, f.send("busy", ""))
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- f.send("busy", "")(ctx) }()
	f.until("the send is in line", func() bool { return f.sendsInLine() == 1 })
	cancel()
	err := next(f.bench, ended)
	f.is(err, context.Canceled)
	f.equal(hasOutcome(err, NotDone), true)
	f.equal(f.sendsInLine(), 0)
}

func TestASendHoldsNoSlotWhileItPauses(t *testing.T) {
	b := setUp(t)
	refused := make(chan struct{}, slotsMax+1)
	client := b.refusing(func(w http.ResponseWriter) {
		refused <- struct{}{}
		http.Error(w, `{"code": "Overloaded", "outcome": "not_done", "retry_after_ms": 60000}`, http.StatusServiceUnavailable)
	}, "queue/send")
	stopClock(&client.clock)
	alone := &SendOpts{If: &Lock{Name: b.name, Token: 1}}
	for range cap(refused) {
		go func() { _, _ = Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, alone) }()
	}
	for range cap(refused) {
		next(b, refused)
	}
}

func TestALockIsReleasedWhileWritesWaitForTheirAnswers(t *testing.T) {
	f := setUpFlood(t, "cache/put")
	lock := must(f.Lock(f.ctx, f.name, &LockOpts{Lease: time.Hour}))
	f.fill(laneSlotsMax, f.put)
	f.staysInClient(f.put)
	f.ok(f.plainSend("quiet")(f.ctx))
	f.ok(lock.Release(f.ctx))
}

func TestAnAcquireThatWaitsPassesThoseThatDoNot(t *testing.T) {
	f := setUpFlood(t, "lock/acquire")
	f.fill(laneSlotsMax, f.tryLock)
	f.staysInClient(f.tryLock)
	f.ok(must(f.Lock(f.ctx, f.name, &LockOpts{Lease: time.Hour})).Release(f.ctx))
	f.ok(f.Do(f.ctx, "lock/acquire", fields{"lock": f.name, "client": "me", "lease_ms": 1000, "wait_ms": 1000}, nil))
}

func TestASendEndsAtOnceIfThePauseOutlastsItsDeadline(t *testing.T) {
	b := setUp(t)
	client := b.refusing(func(w http.ResponseWriter) { turnAway(w, "Overloaded") }, "queue/send")
	_, err := Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, nil)
	b.is(err, Code("Overloaded"))
	b.equal(hasOutcome(err, NotDone), true)
	b.equal(errors.Is(err, context.DeadlineExceeded), false)
}

func TestAFloodOfBatchesHasFewSendsInFlight(t *testing.T) {
	f := setUpFlood(t, "queue/send-batch")
	const batchesInFlight = laneSlotsMax * membersPerSlot / batchMax
	release, _ := f.gatherSends()
	for range (batchesInFlight + 1) * batchMax {
		f.begin(f.plainSend(""))
	}
	f.until("all batches are full and in line", func() bool {
		f.sends.mutex.Lock()
		defer f.sends.mutex.Unlock()
		return f.sendsInLine() == batchesInFlight+1 && len(f.sends.lines[f.name].open.members) == batchMax
	})
	release()
	for range batchesInFlight {
		next(f.bench, f.arrived)
	}
	f.equal(f.sendsInLine(), 1)
	close(f.pass)
	f.calls.Wait()
	f.equal([]int{f.waiting(), f.newWork.sends.held}, []int{(batchesInFlight + 1) * batchMax, 0})
}

func TestALargeWriteTakesSeveralSlots(t *testing.T) {
	f := setUpFlood(t, "cache/put")
	const slotsEach = 4
	value := make([]byte, slotsEach*bytesPerSlot-1024)
	f.fill(laneSlotsMax/slotsEach, func(ctx context.Context) error { return errorOf(f.Cache.Put(ctx, f.name, value, nil)) })
	f.staysInClient(f.put)
}

func TestAFloodWithoutStreamsLeavesALockItsConnection(t *testing.T) {
	b := setUp(t)
	connections := make(chan string, 10)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		switch r.URL.Path {
		case "/v1/lock/acquire", "/v1/lock/renew":
			connections <- r.RemoteAddr
		case "/v1/queue/send":
			connections <- r.RemoteAddr
			<-b.ctx.Done()
			return
		}
		node.ServeHTTP(w, r)
	})
	stopClock(&client.clock)
	lock := must(client.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	ofLock := next(b, connections)
	inBackground(func() error { return errorOf(Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, nil)) })
	next(b, connections)
	lock.lease.renew(b.ctx)
	b.equal(next(b, connections), ofLock)
}
