package trine

import (
	"bufio"
	"bytes"
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

func TestACallHasTheBytesOfTheContract(t *testing.T) {
	b := setUp(t)
	request := &outgoing{route: "a/b", trace: [][2]string{{"tracestate", "s"}}, body: wire.Encode(wire.CachePut{Key: "k", Value: data("\xff")})}
	b.equal(string(appendCall(nil, 7, request)),
		"\x00\x00\x00\x3e\x01\x00\x00\x00\x07\x00\x11\x00\x00\x00\x21"+"a/b\ntracestate: s"+`{"key":"k","value":{"raw":[0,1]}}`+"\xff")
}

func TestAFrameThatIsCutOrImpossibleIsAnError(t *testing.T) {
	b := setUp(t)
	read := func(text string) (frame, error) { return readFrame(bufio.NewReader(strings.NewReader(text))) }
	whole := "\x00\x00\x00\x0e\x02\x00\x00\x00\x07\x00\xc8\x00\x00\x00\x02{}x"
	b.equal(must(read(whole)), frame{kind: frameAnswer, id: 7, status: 200, text: []byte("{}"), data: []byte("x")})
	for length := range len(whole) {
		b.equal(errorOf(read(whole[:length])) != nil, true)
	}
	for _, length := range []string{"\x00\x00\x00\x00", "\x00\x00\x00\x0c", "\xff\xff\xff\xff"} {
		b.has(errorOf(read(length+whole[4:])).Error(), "not that of a node")
	}
	outside := reply{text: []byte(`{"entry": {"value": {"raw": [1, 1]}}}`), data: []byte("x")}
	b.equal(outside.decodeAnswer("cache/get", &cacheAnswer{}), false)
}

func TestASmallPayloadDoesNotKeepItsFrameAlive(t *testing.T) {
	b := setUp(t)
	r := reply{text: []byte(`{"messages": [{"body": {"raw": [0, 1]}}, {"body": {"raw": [1, 0]}}, {"body": {"raw": [1, 5]}}]}`), data: []byte("slarge")}
	var answer batchAnswer
	b.equal(r.decodeAnswer("queue/receive", &answer), true)
	copy(r.data, "SLARGE")
	var bodies [][]byte
	answer.eachPayload(func(p *payload) { bodies = append(bodies, p.bytes) })
	b.equal(bodies, [][]byte{[]byte("s"), {}, []byte("LARGE")})
}

func TestPayloadsTravelRawAndLeasesHaveAStreamOfTheirOwn(t *testing.T) {
	b := setUp(t)
	frames := make(chan tappedFrame, 100)
	client, tap := b.tapped(func(f tappedFrame) bool {
		if f.kind == frameCall || f.is(frameAnswer, "cache/get") {
			frames <- f
		}
		return true
	})
	value := strings.Repeat("\"\xff", largeCallBytes)
	must(client.Cache.Put(b.ctx, b.name, []byte(value), nil))
	b.equal(string(must(client.Cache.Get(b.ctx, b.name)).Value) == value, true)
	must(client.Cache.Put(b.ctx, b.name, nil, nil))
	b.ok(must(client.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour})).Release(b.ctx))
	b.equal(must(b.Cache.Get(b.ctx, b.name)).Value, []byte{})

	links := map[string]int64{}
	for len(frames) > 0 {
		f := <-frames
		if f.data != "" {
			b.equal(f.data == value, true)
			f.route = "large " + f.route
		}
		links[f.route] = f.number
	}
	b.equal(links, map[string]int64{"large cache/put": 1, "cache/get": 2, "large cache/get": 2, "cache/put": 3, "lock/acquire": 4, "lock/release": 4})
	b.equal(tap.requests.Load(), int64(0))
}

func TestAFailedUpgradeIsRepeatedOnlyAfterAPause(t *testing.T) {
	b := setUp(t)
	for status, pause := range map[int]time.Duration{404: refusedUpgradePause, 200: refusedUpgradePause, 502: failedUpgradePause} {
		var upgrades, requests atomic.Int64
		client := b.connect(Config{URLs: []string{b.proxy(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path != "/v1/stream" {
				requests.Add(1)
			} else if upgrades.Add(1) == 1 {
				w.WriteHeader(status)
				return
			}
			node.ServeHTTP(w, r)
		})}})
		clock := stopClock(&client.clock)
		must(client.Cache.Get(b.ctx, b.name))
		clock.advance(pause - time.Millisecond)
		must(client.Cache.Put(b.ctx, b.name, nil, nil))
		b.equal([]int64{upgrades.Load(), requests.Load()}, []int64{1, 2})
		clock.advance(time.Millisecond)
		b.until("a read takes the stream", func() bool {
			before := requests.Load()
			must(client.Cache.Get(b.ctx, b.name))
			return requests.Load() == before
		})
		b.equal(upgrades.Load(), int64(2))
	}
}

func TestACallCountsAsSentOnlyOnAnOpenStream(t *testing.T) {
	b := setUp(t)
	frozen := b.connect(Config{URLs: []string{b.frozen()}, Timeout: 50 * time.Millisecond})
	b.equal(hasOutcome(errorOf(frozen.Cache.Add(b.ctx, b.name, 1, nil)), NotDone), true)

	client, _, held := b.holdingFirst(frameAnswer, "cache/add")
	added := inBackground(func() error { return errorOf(client.Cache.Add(b.ctx, b.name, 1, nil)) })
	next(b, held).client.Close()
	b.equal(hasOutcome(next(b, added), Unknown), true)
	b.equal(must(client.Cache.Add(b.ctx, b.name, 1, nil)), int64(2))
}

func TestAClosingStreamGetsNoFurtherCallAndLosesNoAnswer(t *testing.T) {
	b := setUp(t)
	client, tap, held := b.holdingFirst(frameAnswer, "cache/add")
	added := inBackground(func() error { return errorOf(client.Cache.Add(b.ctx, b.name, 1, nil)) })
	answer := next(b, held)
	const unknownKind = 99
	must(answer.client.Write(appendSignal(appendSignal(nil, unknownKind, 0), frameClosing, 0)))
	b.until("a write takes a new stream", func() bool {
		must(client.Cache.Add(b.ctx, b.name, 1, nil))
		return len(tap.links) == 2
	})
	answer.pass()
	b.ok(next(b, added))
	next(b, answer.ended)
}

func TestASilentStreamIsClosedAlthoughItsAddressAnswers(t *testing.T) {
	b := setUp(t)
	var pings atomic.Int64
	client, _ := b.tapped(func(f tappedFrame) bool {
		if f.kind == framePing {
			pings.Add(1)
		}
		return f.number > 1
	})
	clock := stopClock(&client.clock)
	client.silentTicks = silentTicks
	read := inBackground(func() error {
		return client.do(b.ctx, call{request: wire.CacheGet{Key: b.name}, wait: time.Hour}, nil)
	})
	b.until("the read has ended", func() bool {
		clock.advance(watchTick)
		return len(read) > 0
	})
	b.ok(<-read)
	b.until("a ping has arrived", func() bool { return pings.Load() > 0 })
}

func TestARetryTakesANewConnectionAndTheOtherCallsGoOn(t *testing.T) {
	b := setUp(t)
	held := make(chan tappedFrame, 2)
	client, _ := b.tapped(func(f tappedFrame) bool {
		if f.number == 1 && f.kind == frameCall {
			held <- f
		}
		return f.number > 1 || f.kind != frameCall
	})
	clock := takeOver(&client.clock)
	other := inBackground(func() error { return client.Do(b.ctx, "cache/get", fields{"key": b.name}, nil) })
	otherCall := next(b, held)
	read := inBackground(func() error { return errorOf(client.Cache.Get(b.ctx, b.name)) })
	next(b, held)
	b.advanceUntil(clock, overlapTimeMax, "the read has ended", func() bool { return len(read) > 0 })
	b.ok(<-read)
	otherCall.pass()
	b.ok(next(b, other))
}

func TestAnIdleStreamIsClosedAndNotUsedAfterAFreeze(t *testing.T) {
	b := setUp(t)
	client, tap := b.tapped(passAll)
	clock := takeOver(&client.clock)
	must(client.Cache.Get(b.ctx, b.name))
	// Only the wall clock has moved, and no timer has run.
	s := client.nodes[0].lanes.streams[laneOther]
	s.mutex.Lock()
	s.heard.wall = s.heard.wall.Add(-2 * idleStreamTime)
	s.mutex.Unlock()
	must(client.Cache.Get(b.ctx, b.name))
	next(b, next(b, tap.links).ended)

	second := next(b, tap.links)
	hasEnded := inBackground(func() struct{} { return <-second.ended })
	b.advanceUntil(clock, idleStreamTime, "the client hangs up", func() bool { return len(hasEnded) > 0 })
}

func TestACancelledCallGivesBackWhatItHasWon(t *testing.T) {
	b := setUp(t)
	// The caller leaves while the answer is on its way.
	abandon := func(request wire.Request) {
		client, _, held := b.holdingFirst(frameAnswer, request.Route())
		ctx, cancel := context.WithCancel(b.ctx)
		ended := inBackground(func() error { return client.do(ctx, call{request: request}, &batchAnswer{}) })
		answer := next(b, held)
		cancel()
		b.is(next(b, ended), context.Canceled)
		answer.pass()
	}
	abandon(wire.LockAcquire{Lock: b.name, Client: "gone", LeaseMs: ms(time.Hour)})
	b.ok(must(b.Lock(b.ctx, b.name, nil)).Release(b.ctx))

	abandon(wire.CacheFill{Key: b.name, LeaseMs: ms(time.Minute), WaitMs: 100})
	fill := call{request: wire.CacheFill{Key: b.name, LeaseMs: 100, WaitMs: 30_000}, wait: time.Minute}
	b.equal(must(b.Cache.ask(b.ctx, fill)).Status, "yours")

	sent := must(Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, b.Client, 0, nil))
	abandon(wire.QueueReceive{Queue: b.name, VisibilityMs: ms(time.Hour)})
	task := serve(b, Task[int, int]{}, WorkerConfig{}, func(_ context.Context, job *Job[int]) (int, error) { return job.Attempt, nil })
	b.equal(must(task.Result(b.ctx, b.Client, sent)), 1)
}

func TestMoreWaitsThanAStreamTakesGetAnother(t *testing.T) {
	b := setUp(t)
	const waits = 1100
	var arrived, refused atomic.Int64
	client, tap := b.tapped(func(f tappedFrame) bool {
		if f.kind == frameCall {
			arrived.Add(1)
		} else if strings.Contains(f.text, "Overloaded") {
			refused.Add(1)
		}
		return true
	})
	stopClock(&client.clock)
	changed := make(chan error, waits)
	for range waits {
		go func() { changed <- errorOf(client.Cache.Changed(b.ctx, b.name, versionAbsent)) }()
	}
	b.until("all wait", func() bool { return arrived.Load() >= waits })
	must(b.Cache.Put(b.ctx, b.name, nil, nil))
	for range waits {
		b.ok(next(b, changed))
	}
	b.equal([]any{len(tap.links) > 1, refused.Load(), tap.requests.Load()}, []any{true, int64(0), int64(0)})
}

func TestCallsWaitForRoomWhileANodeReadsNothing(t *testing.T) {
	b := setUp(t)
	// The tap reads nothing after the first frame.
	client, _ := b.tapped(func(tappedFrame) bool {
		<-b.ctx.Done()
		return false
	})
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	// Each put takes one slot, so all of them reach the stream.
	const puts = laneSlotsMax
	value := bytes.Repeat([]byte("x"), bytesPerSlot-1024)
	ended := make(chan error, puts)
	for range puts {
		go func() { ended <- errorOf(client.Cache.Put(ctx, b.name, value, nil)) }()
	}
	b.until("a put waits for room", func() bool {
		call := client.enterLane(client.nodes[0], laneLarge, client.clock.now())
		defer call.leave()
		s := call.stream
		s.mutex.Lock()
		defer s.mutex.Unlock()
		b.equal(len(s.unwritten) < unwrittenBytesMax+2*len(value), true)
		return len(s.calls) > puts && len(s.turn) > 0
	})
	cancel()
	notDone := 0
	for range puts {
		if hasOutcome(next(b, ended), NotDone) {
			notDone++
		}
	}
	b.equal(notDone > 0, true)
}
