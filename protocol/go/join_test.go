package trine

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

// gather starts calls that all join one batch, in their order. The batch is sent once the returned function has run.
func gather[T any](b *bench, j *joiner[T], s *slots, line string, calls ...func() error) (release func(), ended []<-chan error) {
	b.equal(s.tryTake(line, laneSlotsMax), true)
	var nothing T
	company := j.enter(b.ctx, line, nothing, 0)
	for i, call := range calls {
		ended = append(ended, inBackground(call))
		b.until("the call has joined", func() bool {
			j.mutex.Lock()
			defer j.mutex.Unlock()
			open := company.line.open
			return open != nil && len(open.members) > i
		})
	}
	return func() {
		company.end()
		s.release(line, laneSlotsMax)
	}, ended
}

func (b *bench) gatherSends(calls ...func() error) (release func(), ended []<-chan error) {
	return gather(b, &b.sends, &b.newWork.sends, b.name, calls...)
}

// together runs calls in one batch, and returns their errors.
func together[T any](b *bench, j *joiner[T], s *slots, line string, calls ...func() error) (errs []error) {
	release, ended := gather(b, j, s, line, calls...)
	release()
	for _, result := range ended {
		errs = append(errs, next(b, result))
	}
	return errs
}

func (b *bench) sendTogether(calls ...func() error) []error {
	return together(b, &b.sends, &b.newWork.sends, b.name, calls...)
}

func (b *bench) putTogether(calls ...func() error) []error {
	return together(b, &b.puts, &b.newWork.writes, "", calls...)
}

func (b *bench) sending(ctx context.Context, opts *SendOpts) func() error {
	return func() error { return errorOf(Task[int, int]{Name: "task", Queue: b.name}.Send(ctx, b.Client, 0, opts)) }
}

func (b *bench) putting(key string, opts *WriteOpts) func() error {
	return func() error { return errorOf(b.Cache.Put(b.ctx, key, []byte(key), opts)) }
}

func (b *bench) waiting() int { return must(b.Queue(b.name).Counts(b.ctx)).Waiting }

// losingAnswerOf returns a client that gets no answer to its first request of a route.
func (b *bench) losingAnswerOf(route string) *Client {
	var hasLost atomic.Bool
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/"+route && !hasLost.Swap(true) {
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
}

func TestConcurrentSendsShareARequestAndKeepTheirOwnOptions(t *testing.T) {
	b := setUp(t)
	direct := b.Client
	var routes <-chan string
	b.Client, routes = b.recorded()
	task := Task[int, map[string]string]{Name: "task", Queue: b.name, Keep: time.Hour}
	sent := make([]Sent, 4)
	send := func(i int, ctx context.Context, opts *SendOpts) func() error {
		return func() (err error) {
			sent[i], err = task.Send(ctx, b.Client, i, opts)
			return err
		}
	}
	b.equal(b.sendTogether(
		send(0, b.withTraceState("a"), &SendOpts{Unique: "u"}),
		send(1, b.ctx, &SendOpts{Unique: "u"}),
		send(2, b.withTraceState("b"), &SendOpts{DedupID: "own"}),
		send(3, WithTrace(b.ctx, map[string]string{"traceparent": "odd"}), &SendOpts{Headers: map[string]string{"a": "b"}}),
	), make([]error, 4))
	b.equal([]any{next(b, routes), len(routes)}, []any{"queue/send-batch", 0})
	b.equal([]any{sent[0].Duplicate, sent[1].Duplicate, sent[1].ID}, []any{false, true, sent[0].ID})
	b.equal(sent[0].ID < sent[2].ID && sent[2].ID < sent[3].ID, true)

	b.Client = direct
	b.equal(must(task.Send(b.ctx, direct, 0, &SendOpts{DedupID: "own"})).ID, sent[2].ID)
	serve(b, task, WorkerConfig{}, headersOfJob)
	b.equal(must(task.Result(b.ctx, direct, sent[0])), map[string]string{"traceparent": someParent, "tracestate": "a"})
	b.equal(must(task.Result(b.ctx, direct, sent[2]))["tracestate"], "b")
	b.equal(must(task.Result(b.ctx, direct, sent[3])), map[string]string{"a": "b"})
}

func TestABadSendFailsAlone(t *testing.T) {
	b := setUp(t)
	good := b.sending(b.ctx, nil)
	errs := b.sendTogether(good, b.sending(b.ctx, &SendOpts{Priority: 99}), good)
	b.equal([]any{errs[0], isRefusal(errs[1], ErrInvalidArgument), errs[2], b.waiting()}, []any{nil, true, nil, 2})

	b.declare(fields{"messages_max": 3})
	errs = b.sendTogether(good, good)
	b.is(errs[1], ErrQueueFull)
	b.equal([]any{errs[0], hasOutcome(errs[1], Unknown), b.waiting()}, []any{nil, false, 3})
}

func TestALostAnswerToABatchDoublesNoJob(t *testing.T) {
	for _, partitions := range []int{1, 3} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			b := setUp(t)
			b.declare(fields{"partitions": partitions})
			b.Client = b.losingAnswerOf("queue/send-batch")
			plain := b.sending(b.ctx, nil)
			errs := b.sendTogether(plain, b.sending(b.ctx, &SendOpts{DedupID: "own"}), plain, plain, b.sending(b.ctx, &SendOpts{Key: "k"}))
			b.equal([]any{errs, b.waiting()}, []any{make([]error, 5), 5})
			b.until("the ids have ended", func() bool {
				b.dedup.mutex.Lock()
				defer b.dedup.mutex.Unlock()
				return b.dedup.byQueue[b.name].open.Len() == 0
			})
		})
	}
}

func TestASendThatIsCancelledBeforeItsBatchLeavesIsNeverSent(t *testing.T) {
	b := setUp(t)
	ctx, cancel := context.WithCancel(b.ctx)
	release, ended := b.gatherSends(b.sending(ctx, nil), b.sending(b.ctx, nil))
	cancel()
	err := next(b, ended[0])
	b.is(err, context.Canceled)
	b.equal(hasOutcome(err, NotDone), true)
	release()
	b.ok(next(b, ended[1]))
	b.equal(b.waiting(), 1)
}

func TestASendThatHasWaitedTooLongIsLeftOutOfItsBatch(t *testing.T) {
	b := setUp(t)
	release, ended := b.gatherSends(b.sending(b.ctx, nil), b.sending(b.ctx, nil))
	b.sends.mutex.Lock()
	b.sends.lines[b.name].open.members[0].deadline = time.Now()
	b.sends.mutex.Unlock()
	release()
	err := next(b, ended[0])
	b.is(err, ErrTooManyInFlight)
	b.equal([]any{hasOutcome(err, NotDone), next(b, ended[1]), b.waiting()}, []any{true, nil, 1})
}

func TestASendThatIsCancelledInFlightLeavesTheOthersTheirAnswer(t *testing.T) {
	b := setUp(t)
	var held <-chan tappedFrame
	b.Client, _, held = b.holdingFirst(frameCall, "queue/send-batch")
	stopClock(&b.clock)
	ctx, cancel := context.WithCancel(b.ctx)
	release, ended := b.gatherSends(b.sending(ctx, nil), b.sending(b.ctx, nil))
	release()
	batch := next(b, held)
	cancel()
	err := next(b, ended[0])
	b.is(err, context.Canceled)
	b.equal(hasOutcome(err, Unknown), true)
	batch.pass()
	b.ok(next(b, ended[1]))
}

func TestAPutThatIsCancelledWhileItsBatchWaitsForRoomCannotUndoALaterOne(t *testing.T) {
	b := setUp(t)
	b.put("first")
	s := b.nodes[0].lanes.streams[laneNewWork]
	// As in a flood, another call is waiting for room.
	s.turn <- struct{}{}
	ctx, cancel := context.WithCancel(b.ctx)
	early := func() error { return errorOf(b.Cache.Put(ctx, b.name, make([]byte, 2*smallCallBytes), nil)) }
	release, ended := gather(b, &b.puts, &b.newWork.writes, "", early, b.putting(b.name+"b", nil))
	release()
	b.until("the batch has entered the stream", func() bool {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		return len(s.calls) > 0
	})
	cancel()
	err := next(b, ended[0])
	must(b.Cache.Put(b.ctx, b.name, []byte("later"), &WriteOpts{KeepTTL: true}))
	<-s.turn
	b.ok(next(b, ended[1]))
	b.equal([]any{b.value(b.name) == "later", hasOutcome(err, NotDone)}, []any{true, true})
}

func TestABatchWaitsNeitherForSlowRequestsNorForATimer(t *testing.T) {
	b := setUp(t)
	const slowSends = 10
	held := make(chan tappedFrame, slowSends)
	var answers atomic.Int64
	b.Client, _ = b.tapped(func(f tappedFrame) bool {
		isSlow := f.kind == frameAnswer && answers.Add(1) <= slowSends
		if isSlow {
			held <- f
		}
		return !isSlow
	})
	// No timer fires.
	b.clock.after = func(time.Duration) <-chan time.Time { return nil }
	for range slowSends {
		inBackground(b.sending(b.ctx, nil))
		next(b, held)
	}
	b.ok(b.sending(b.ctx, nil)())
}

func TestASlowBatchIsOverlappedAndStoredOnce(t *testing.T) {
	b := setUp(t)
	var held <-chan tappedFrame
	b.Client, _, held = b.holdingFirst(frameAnswer, "queue/send-batch")
	clock := takeOver(&b.clock)
	release, ended := b.gatherSends(b.sending(b.ctx, nil), b.sending(b.ctx, nil))
	release()
	next(b, held)
	b.advanceUntil(clock, overlapTimeMax, "the sends have ended", func() bool { return len(ended[0]) > 0 })
	b.equal([]any{next(b, ended[0]), next(b, ended[1]), b.waiting()}, []any{nil, nil, 2})
}

func TestConcurrentPutsShareARequestAndABadOneFailsAlone(t *testing.T) {
	b := setUp(t)
	direct := b.Client
	var routes <-chan string
	b.Client, routes = b.recorded()
	var version Version
	first := func() (err error) {
		version, err = b.Cache.Put(b.ctx, b.name, nil, nil)
		return err
	}
	b.equal(b.putTogether(first, b.putting(b.name+"b", &WriteOpts{TTL: time.Hour})), make([]error, 2))
	b.equal([]any{next(b, routes), len(routes)}, []any{"cache/put-batch", 0})
	b.Client = direct
	b.equal(must(b.Cache.Get(b.ctx, b.name)), Entry{[]byte{}, version})
	b.equal(b.value(b.name+"b"), b.name+"b")

	errs := b.putTogether(b.putting(strings.Repeat("k", 2000), nil), b.putting(b.name+"c", nil))
	b.equal([]any{hasOutcome(errs[0], Refused), errs[1]}, []any{true, nil})
}

func TestAPutStaysOutOfABatchThatHasItsKey(t *testing.T) {
	b := setUp(t)
	release, ended := gather(b, &b.puts, &b.newWork.writes, "", b.putting(b.name, nil))
	for key, wantsBatch := range map[string]bool{b.name: false, b.name + "b": true} {
		call := b.puts.enter(b.ctx, "", &wire.PutStep{Key: key}, 0)
		b.equal(call.batch != nil, wantsBatch)
		if wantsBatch {
			call.stopWaiting()
		}
		call.end()
	}
	release()
	b.equal(next(b, ended[0]), nil)
}

func TestThePutsOfABatchAreRepeatedOnlyIfItWasNotDone(t *testing.T) {
	b := setUp(t)
	b.Client = b.losingAnswerOf("cache/put-batch")
	for _, err := range b.putTogether(b.putting(b.name, nil), b.putting(b.name+"b", nil)) {
		b.equal(hasOutcome(err, Unknown), true)
	}
	b.Client = b.refusing(func(w http.ResponseWriter) { turnAway(w, "NoLeader") }, "cache/put-batch")
	b.equal(b.putTogether(b.putting(b.name, nil), b.putting(b.name+"b", nil)), make([]error, 2))
}

func TestANodeWithoutIDsForBatchesAsksForItsUpgrade(t *testing.T) {
	b := setUp(t)
	b.Client = b.refusing(func(w http.ResponseWriter) {
		const refusal = `{"code": "InvalidArgument", "outcome": "refused", "detail": "/dedup_id is unknown; the fields are queue"}`
		http.Error(w, refusal, http.StatusUnprocessableEntity)
	}, "queue/send-batch")
	b.has(errorOf(Task[int, int]{Name: "task", Queue: b.name}.SendMany(b.ctx, b.Client, []int{1}, nil)).Error(), upgradeAdvice)
	b.has(b.sendTogether(b.sending(b.ctx, nil))[0].Error(), upgradeAdvice)
}

func TestEachSendOfABurstGetsTheIDOfItsOwnJob(t *testing.T) {
	b := setUp(t)
	const sends = 600
	task := Task[int, int]{Name: "task", Queue: b.name}
	ids := make([]<-chan uint64, sends)
	for i := range ids {
		ids[i] = inBackground(func() uint64 { return must(task.Send(b.ctx, b.Client, i, nil)).ID })
	}
	wanted := map[uint64]string{}
	for i, id := range ids {
		wanted[next(b, id)] = string(must(pack("task", i)))
	}
	b.equal(b.waiting(), sends)
	b.sends.mutex.Lock()
	lines := len(b.sends.lines)
	b.sends.mutex.Unlock()
	b.equal(lines, 0)
	stored := map[uint64]string{}
	for len(stored) < sends {
		var answer batchAnswer
		b.ok(b.do(b.ctx, call{request: wire.QueueReceive{Queue: b.name, CountMax: batchMax, VisibilityMs: ms(time.Hour)}}, &answer))
		for _, message := range answer.Messages {
			stored[message.ID] = string(message.Body.bytes)
		}
	}
	b.equal(stored, wanted)
}
