package trine

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"
)

const (
	// answerTime is a node's deadline of 5 s, and a little more.
	answerTime = 7 * time.Second
	// longPoll is the wait of one request for a result, a change or a fill. Behind a balancer, only its end shows that
	// the request has gone to a frozen node.
	longPoll = 5 * time.Second
	// A try without an answer is joined by another after a time between these two. The first goes on, since the whole
	// cluster may be slow.
	overlapTimeMin, overlapTimeMax = 100 * time.Millisecond, 2 * time.Second
	// overlapsMax bounds the tries at a time of one call.
	overlapsMax = 8
	// roundMin is the least number of tries without a pause, because one address may stand for three nodes.
	roundMin = 3
	// For failoverTime, pauses end within failoverPause, and nothing is logged. After that it is an outage.
	failoverTime, failoverPause = 4 * time.Second, 100 * time.Millisecond
	// requestBytesMax is a node's limit. The node hangs up on a larger request, which looks like an outage without end.
	requestBytesMax = 3<<20 + 64<<10
)

// A call is a request with the rules for repeating it.
type call struct {
	route   string
	request any
	// wait is how long the node may hold the request back.
	wait time.Duration
	// once forbids a repetition after a try that may have been executed.
	once bool
	// patient goes on trying until the context ends, and not only for Config.Timeout.
	patient bool
	// patience shortens overlapTimeMax.
	patience time.Duration
	// retrying learns the outcome of each try that is repeated.
	retrying func(Outcome)
	// asked gets a time before the try that has succeeded, from which a lease counts.
	asked *instant
}

// noteUnknown returns a flag that tells whether another try than the answered one may have been executed.
func (c *call) noteUnknown() *bool {
	mayBeDone := false
	c.retrying = func(outcome Outcome) { mayBeDone = mayBeDone || outcome == Unknown }
	return &mayBeDone
}

// A flight is a call under way. Each try has a goroutine, which reads only the fields that never change.
type flight struct {
	call
	client  *Client
	header  http.Header
	body    []byte
	replies chan reply

	// next is where the next try starts its search for a node.
	next                                 *node
	tries, underWay, failures, tlsFaults int
	failingSince                         time.Time
	failure                              *Error
	mayBeDone                            bool
}

// do asks one node after the other, until one answers or refuses, or the time is over.
func (c *Client) do(ctx context.Context, call call, answer any) error {
	body, err := marshal(call.request)
	if err != nil {
		return err
	}
	if len(body) > requestBytesMax {
		detail := fmt.Sprintf("the request has %d bytes, and the limit is %d", len(body), requestBytesMax)
		return &Error{Code: ErrTooLarge, Detail: detail, Outcome: Refused}
	}
	f := &flight{call: call, client: c, header: c.header(), body: body, replies: make(chan reply, overlapsMax), next: c.current.Load()}
	switch call.route {
	case "queue/send", "queue/send-batch", "queue/step", "queue/join":
		c.addTrace(ctx, f.header)
	}
	return f.run(ctx, answer)
}

func (f *flight) run(caller context.Context, answer any) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	if !f.patient {
		ctx, cancel = context.WithTimeout(ctx, f.wait+f.client.config.Timeout)
		defer cancel()
	}
	for again := f.start(ctx); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-again:
			again = f.start(ctx)
		case r := <-f.replies:
			if ctx.Err() != nil {
				f.replies <- r
				continue
			}
			failure := f.take(r, answer)
			if failure == nil {
				return nil
			}
			if f.failure = failure; failure.isFinal() || f.mayBeDone && f.once {
				// The refusal of one try says nothing about the others.
				if (f.mayBeDone || f.underWay > 0) && !f.patient {
					failure.Outcome = Unknown
				}
				return failure
			}
			if f.retrying != nil {
				f.retrying(failure.Outcome)
			}
			again = time.After(f.pause())
			f.warn()
		}
	}
	return f.expire(caller, ctx, answer)
}

// start begins a try. The channel tells when another is due even without a reply.
func (f *flight) start(ctx context.Context) <-chan time.Time {
	if ctx.Err() != nil || f.underWay == overlapsMax {
		return nil
	}
	c, n, mayOverlap := f.client, f.next, routes[f.route].mayOverlap && !f.once
	if f.underWay > 0 && f.retrying != nil {
		f.retrying(Unknown)
	}
	if f.tries > 0 && len(c.nodes) == 1 && (f.failure == nil || f.failure.isOfNode()) {
		// A balancer of TCP chooses another node only for a new connection.
		c.http.CloseIdleConnections()
	}
	// A probe costs a round trip, but a request to a frozen node costs seconds and leaves an unknown outcome.
	needsSearch := f.tries > 0 || !mayOverlap || c.isUnsure.Load()
	f.next, f.tries, f.underWay = n.next, f.tries+1, f.underWay+1
	go func() {
		if needsSearch {
			n = c.findRunning(ctx, n)
		}
		r := f.try(ctx, n)
		if needsSearch && r.status == http.StatusOK {
			c.current.Store(n)
			c.isUnsure.Store(false)
		}
		f.replies <- r
	}()
	if !mayOverlap {
		return nil
	}
	return time.After(f.wait + max(share(ctx, min(cmp.Or(f.patience, overlapTimeMax), overlapTimeMax)), overlapTimeMin))
}

// take reads a reply, and leaves its node if another may do better.
func (f *flight) take(r reply, answer any) *Error {
	c, failure := f.client, r.read(f.route, answer)
	f.underWay--
	if failure == nil {
		c.wasServed.Store(true)
		if f.asked != nil {
			*f.asked = r.asked
		}
		return nil
	}
	// Certificates that have worked before fit, but a balancer may start with a placeholder.
	if f.tlsFaults++; !failure.isTLSFault || c.wasServed.Load() {
		f.tlsFaults = 0
	} else if f.tlsFaults >= len(c.nodes) {
		failure.Outcome = Refused
	}
	f.mayBeDone, f.next = f.mayBeDone || failure.Outcome == Unknown, r.node.next
	if failure.isFinal() {
		c.current.Store(r.node)
	} else if c.current.Load() == r.node {
		c.isUnsure.Store(true)
		// A caller that has lost interest says nothing against the node, unlike one whose deadline has passed.
		if !r.isCancelled {
			c.current.CompareAndSwap(r.node, r.node.next)
		}
	}
	return failure
}

// pause counts a failure, and returns the time until the next try.
func (f *flight) pause() time.Duration {
	if f.failures++; f.failures == 1 {
		f.failingSince = time.Now()
	}
	backOff := func(count int, most time.Duration) time.Duration {
		pause := min(10*time.Millisecond<<min(count, 10), most)
		return pause/2 + rand.N(pause/2)
	}
	switch round := max(len(f.client.nodes), roundMin); {
	case !f.failure.isOfNode():
		return max(fromMs(f.failure.RetryAfterMs), backOff(f.failures, time.Second))
	case f.failures%round != 0:
		return 0
	case time.Since(f.failingSince) < failoverTime:
		return backOff(f.failures/round, failoverPause)
	default:
		return backOff(f.failures/round, time.Second)
	}
}

// warn logs the failure of a call that may never return it, such as that of a worker with a wrong address.
func (f *flight) warn() {
	last, moment := f.client.warned.Load(), now()
	isDue := f.patient && time.Since(f.failingSince) >= failoverTime && (last == nil || last.age() >= failoverTime)
	if isDue && f.client.warned.CompareAndSwap(last, &moment) {
		f.client.config.Logger.Warn("trine: no node serves a request, which is repeated", "route", f.route, "error", f.failure)
	}
}

// expire ends a call whose context has ended. Its tries end at once, and tell whether they were sent.
func (f *flight) expire(caller, ctx context.Context, answer any) error {
	isWaiting := f.failure == nil
	for f.underWay > 0 {
		failure := f.take(<-f.replies, answer)
		if failure == nil {
			return nil
		}
		// An earlier failure says more than a try that was cut short.
		f.failure, isWaiting = cmp.Or(f.failure, failure), isWaiting || failure.Outcome == Unknown
	}
	if f.wait > 0 && isWaiting && caller.Err() != nil {
		if cause := context.Cause(caller); cause != caller.Err() {
			return fmt.Errorf("%w: %w", caller.Err(), cause)
		}
		return caller.Err()
	}
	failure := cmp.Or(f.failure, &Error{Code: ErrUnreachable, Detail: "no node was asked", Outcome: NotDone})
	if f.mayBeDone {
		failure.Outcome = Unknown
	}
	failure.causes = append(failure.causes, ctx.Err(), context.Cause(ctx))
	failure.Detail = fmt.Sprintf("%v; the last try: %s", context.Cause(ctx), failure.Detail)
	return failure
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
